// The line to a guest's serial port. It paces the input, and decodes the output.

import { GuestSocket } from "./guest-socket.js";

const MESSAGE_BYTES = 1024;
// More would only wait in buffers, with the answers to pings and the closing behind it.
const UNWRITTEN_BYTES_MAX = 2048;
const QUEUED_BYTES_MAX = 1024 ** 2;
const WAIT_MS_MAX = 120_000;
const CTRL_C = 3;
const PASTE_END = "\x1b[201~";

/**
 * `listener` gets `output(text)` and `warn(text)`. It gets `changed()` when `isOpen`, `obstacle` or `queuedBytes` may
 * have changed, and `ended(reason)` unless `close` ended it.
 */
export class SerialLine {
  #listener;
  #socket;
  #decoder = null; // A character can span two messages.
  #queue = new Uint8Array();
  #sentBytes = 0;
  #writtenBytes = 0;

  constructor(uuid, listener) {
    this.#listener = listener;
    this.#socket = new GuestSocket(`/instances/${uuid}/console`, WAIT_MS_MAX, {
      opened: () => this.#begin(),
      bytes: (bytes) => listener.output(this.#decoder.decode(bytes, { stream: true })),
      notified: (message) => this.#take(message),
      lost: () => this.#dropPaste(),
      changed: listener.changed,
      ended: listener.ended,
    });
  }

  get isOpen() {
    return this.#socket.isOpen;
  }

  get obstacle() {
    return this.#socket.obstacle;
  }

  get queuedBytes() {
    return this.#queue.length;
  }

  /** Without a connection, input is dropped: it was meant for a prompt that may be gone. */
  send(bytes) {
    if (!this.isOpen) return;
    if (bytes.length === 1 && bytes[0] === CTRL_C) this.#dropQueue();
    if (this.#queue.length + bytes.length > QUEUED_BYTES_MAX) {
      this.#listener.warn("Nothing was pasted: the limit is 1 MiB.");
      return;
    }
    const joined = new Uint8Array(this.#queue.length + bytes.length);
    joined.set(this.#queue);
    joined.set(bytes, this.#queue.length);
    this.#queue = joined;
    this.#flush();
  }

  close() {
    this.#socket.close();
  }

  /** A shell that has seen the start of a bracketed paste takes all keys as text until it sees the end. */
  #dropQueue() {
    const isBracketed = new TextDecoder().decode(this.#queue).includes(PASTE_END);
    this.#queue = new TextEncoder().encode(isBracketed ? PASTE_END : "");
  }

  #flush() {
    while (this.#queue.length && this.#sentBytes - this.#writtenBytes < UNWRITTEN_BYTES_MAX) {
      const part = this.#queue.subarray(0, MESSAGE_BYTES);
      this.#queue = this.#queue.subarray(part.length);
      this.#sentBytes += part.length;
      this.#socket.send(part);
    }
    this.#listener.changed();
  }

  #begin() {
    this.#decoder = new TextDecoder();
    this.#sentBytes = 0;
    this.#writtenBytes = 0;
  }

  #take({ type, bytes }) {
    if (type === "written") {
      this.#writtenBytes = bytes;
      this.#flush();
    } else if (type === "skipped") {
      this.#listener.warn(`${bytes} bytes of output were skipped, because they came too fast.`);
    }
  }

  #dropPaste() {
    if (this.#queue.length) this.#listener.warn("The rest of the paste was dropped.");
    this.#queue = new Uint8Array();
  }
}
