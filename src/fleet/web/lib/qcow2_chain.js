// Joins the files of a chain to one qcow2. The browser has no zstd, so each block is copied as it is stored, from the
// newest file that has it. fleet writes only compressed clusters into these files (`disk_stream/qcow2_writer.py`).

const CLUSTER = 2 ** 16;
const SECTOR = 512;
const ENTRIES = CLUSTER / 8;
const COPIED = 1n << 63n;
const COMPRESSED = 1n << 62n;
const SECTORS_SHIFT = 54n;
const OFFSET_MASK = (1n << SECTORS_SHIFT) - 1n;
const HEADER = {
  backingOffset: 8,
  backingBytes: 16,
  diskBytes: 24,
  l1Entries: 36,
  l1Offset: 40,
  refcountsOffset: 48,
  refcountClusters: 56,
};

const clustersFor = (bytes) => Math.ceil(bytes / CLUSTER);
const emptyClusters = (bytes) => new DataView(new ArrayBuffer(clustersFor(bytes) * CLUSTER));
const read = async (file, offset, count) => new DataView(await file.slice(offset, offset + count).arrayBuffer());

/** The new file, as slices of the old files and as new tables. It counts the references to its clusters. */
class Output {
  parts = [];
  size = 0;
  refcounts = [];
  #run = null; // the end of the file: a range of an old file that can still grow

  /** Returns the new offset of the range. */
  copy(file, start, end) {
    const continuesRun = this.#run?.file === file && start >= this.#run.start && start <= this.#run.end;
    if (!continuesRun) {
      this.#endRun();
      this.#pad((start - this.size) % SECTOR); // an entry gives its length in sectors of the file
      this.#run = { file, start, end: start, offset: this.size };
    }
    this.#run.end = Math.max(this.#run.end, end);
    this.size = this.#run.offset + this.#run.end - this.#run.start;
    const offset = this.#run.offset + start - this.#run.start;
    this.#count(offset, end - start);
    return offset;
  }

  /** Returns the offset of the table, whose content can still change. */
  append(table) {
    const offset = this.align();
    this.parts.push(table);
    this.size += table.byteLength;
    this.#count(offset, table.byteLength);
    return offset;
  }

  align() {
    this.#endRun();
    this.#pad(clustersFor(this.size) * CLUSTER - this.size);
    return this.size;
  }

  #endRun() {
    if (this.#run) this.parts.push(this.#run.file.slice(this.#run.start, this.#run.end));
    this.#run = null;
  }

  #pad(bytes) {
    const padding = bytes < 0 ? bytes + SECTOR : bytes;
    this.parts.push(new Uint8Array(padding));
    this.size += padding;
  }

  #count(offset, bytes) {
    for (let cluster = Math.floor(offset / CLUSTER); cluster < clustersFor(offset + bytes); cluster++) {
      this.refcounts[cluster] = (this.refcounts[cluster] ?? 0) + 1;
    }
  }
}

/** Returns null if the file has nothing in that part of the disk. */
async function l2Table(file, number) {
  const header = await read(file, 0, SECTOR);
  if (number >= header.getUint32(HEADER.l1Entries)) return null;
  const entry = await read(file, Number(header.getBigUint64(HEADER.l1Offset)) + number * 8, 8);
  const offset = Number(entry.getBigUint64(0) & OFFSET_MASK);
  return offset ? read(file, offset, CLUSTER) : null;
}

/** Copies the blocks of one L2 table, and returns the new table, or null if all its blocks are zeros. */
async function joinTable(output, files, number, blockCount) {
  const tables = await Promise.all(files.map((file) => l2Table(file, number)));
  if (!tables.some(Boolean)) return null;
  let joined = null;
  for (let at = 0; at < blockCount * 8; at += 8) {
    const newest = tables.findIndex((table) => table?.getBigUint64(at));
    const entry = tables[newest]?.getBigUint64(at) ?? 0n;
    if (!(entry & COMPRESSED)) continue;
    const start = Number(entry & OFFSET_MASK);
    const furtherSectors = Number((entry ^ COMPRESSED) >> SECTORS_SHIFT);
    const end = (Math.floor(start / SECTOR) + 1 + furtherSectors) * SECTOR;
    joined ??= emptyClusters(CLUSTER);
    joined.setBigUint64(at, (entry & ~OFFSET_MASK) | BigInt(output.copy(files[newest], start, end)));
  }
  return joined;
}

/** The refcount blocks and their table also count themselves. */
function appendRefcounts(output, header) {
  const used = output.align() / CLUSTER;
  let blockCount = 1;
  while (used + blockCount + clustersFor(blockCount * 8) > (blockCount * CLUSTER) / 2) blockCount++;
  const blocks = emptyClusters(blockCount * CLUSTER);
  const table = emptyClusters(blockCount * 8);
  const offset = output.append(blocks);
  header.setBigUint64(HEADER.refcountsOffset, BigInt(output.append(table)));
  header.setUint32(HEADER.refcountClusters, table.byteLength / CLUSTER);
  for (let block = 0; block < blockCount; block++) table.setBigUint64(block * 8, BigInt(offset + block * CLUSTER));
  output.refcounts.forEach((count, cluster) => blocks.setUint16(cluster * 2, count));
}

/** `files` are Blobs whose SHA-256 was checked: the newest increment first, and the full copy last. */
export async function joinChain(files) {
  const output = new Output();
  const header = await read(files[0], 0, CLUSTER);
  // An increment names a backing file that cannot be opened (`disk_stream/increment_mark.py`).
  header.setBigUint64(HEADER.backingOffset, 0n);
  header.setUint32(HEADER.backingBytes, 0);
  output.append(header);
  const blockCount = clustersFor(Number(header.getBigUint64(HEADER.diskBytes)));
  const l1Table = emptyClusters(header.getUint32(HEADER.l1Entries) * 8);
  for (let number = 0; number * ENTRIES < blockCount; number++) {
    const table = await joinTable(output, files, number, Math.min(ENTRIES, blockCount - number * ENTRIES));
    if (table) l1Table.setBigUint64(number * 8, COPIED | BigInt(output.append(table)));
  }
  header.setBigUint64(HEADER.l1Offset, BigInt(output.append(l1Table)));
  appendRefcounts(output, header);
  return new Blob(output.parts);
}
