// SHA-256 (FIPS 180-4) of a file. The browser's own needs HTTPS, and the whole file in memory.

const BLOCK_BYTES = 64;
const PIECE_BYTES = 4 * 1024 ** 2; // The page stays responsive between two pieces.

const isPrime = (number) => {
  for (let divisor = 2; divisor * divisor <= number; divisor++) if (number % divisor === 0) return false;
  return true;
};
const PRIMES = Array.from({ length: 310 }, (_, index) => index + 2).filter(isPrime);
const fractionBits = (root) => (root % 1) * 2 ** 32;
const INITIAL_STATE = Int32Array.from(PRIMES.slice(0, 8), (prime) => fractionBits(Math.sqrt(prime)));
const ROUND_CONSTANTS = Int32Array.from(PRIMES, (prime) => fractionBits(Math.cbrt(prime)));

const rotate = (word, bits) => (word >>> bits) | (word << (32 - bits));

/** Mix one block into `state`. The names of the working variables are those of the standard. */
function compress(state, schedule, view, offset) {
  for (let t = 0; t < 16; t++) schedule[t] = view.getInt32(offset + 4 * t);
  for (let t = 16; t < 64; t++) {
    const early = schedule[t - 15];
    const late = schedule[t - 2];
    const sigma0 = rotate(early, 7) ^ rotate(early, 18) ^ (early >>> 3);
    const sigma1 = rotate(late, 17) ^ rotate(late, 19) ^ (late >>> 10);
    schedule[t] = schedule[t - 16] + sigma0 + schedule[t - 7] + sigma1;
  }
  let { 0: a, 1: b, 2: c, 3: d, 4: e, 5: f, 6: g, 7: h } = state; // Faster than its iterator.
  for (let t = 0; t < 64; t++) {
    const sum0 = rotate(a, 2) ^ rotate(a, 13) ^ rotate(a, 22);
    const sum1 = rotate(e, 6) ^ rotate(e, 11) ^ rotate(e, 25);
    const choice = (e & f) ^ (~e & g);
    const majority = (a & b) ^ (a & c) ^ (b & c);
    const t1 = (h + sum1 + choice + ROUND_CONSTANTS[t] + schedule[t]) | 0;
    h = g;
    g = f;
    f = e;
    e = (d + t1) | 0;
    d = c;
    c = b;
    b = a;
    a = (t1 + sum0 + majority) | 0;
  }
  state[0] += a;
  state[1] += b;
  state[2] += c;
  state[3] += d;
  state[4] += e;
  state[5] += f;
  state[6] += g;
  state[7] += h;
}

/** One set bit, zeros up to the end of a block, and the length in bits. */
function padding(sizeBytes) {
  const paddedBytes = Math.ceil((sizeBytes + 9) / BLOCK_BYTES) * BLOCK_BYTES;
  const view = new DataView(new ArrayBuffer(paddedBytes - sizeBytes));
  view.setUint8(0, 0x80);
  view.setBigUint64(view.byteLength - 8, 8n * BigInt(sizeBytes));
  return view;
}

/** Return the digest of a Blob in hexadecimal. `onProgress` gets the number of bytes read. */
export async function sha256(blob, { signal, onProgress } = {}) {
  const message = new Blob([blob, padding(blob.size)]);
  const state = INITIAL_STATE.slice();
  const schedule = new Int32Array(64);
  for (let start = 0; start < message.size; start += PIECE_BYTES) {
    onProgress?.(start);
    const view = new DataView(await message.slice(start, start + PIECE_BYTES).arrayBuffer());
    signal?.throwIfAborted();
    for (let offset = 0; offset < view.byteLength; offset += BLOCK_BYTES) compress(state, schedule, view, offset);
  }
  return Array.from(state, (word) => (word >>> 0).toString(16).padStart(8, "0")).join("");
}
