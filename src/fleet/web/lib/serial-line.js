// The WebSocket to a guest's serial port. It paces the input, and connects again after a migration or a restart.

import { refusal, session } from "./api.js";

const MESSAGE_BYTES = 1024;
// More would only wait in buffers, with the answers to pings and the closing behind it.
const UNWRITTEN_BYTES_MAX = 2048;
const QUEUED_BYTES_MAX = 1024 ** 2;
const RETRY_MS = 1000;
const WAIT_MS_MAX = 120_000;
const STABLE_MS = 5000; // A shorter connection does not renew the time to wait.
// The close codes after which a new connection may work. Never 4001: two windows would take the console in turns.
const TRANSIENT_CLOSINGS = [1000, 1001, 1006, 1012, 4004, 4005, 4006, 4007];
const STATES_BEFORE_RUNNING = ["creating", "stopped", "sleeping"];
const CTRL_C = 3;
const PASTE_END = "\x1b[201~";

/**
 * `listener` gets `output(text)` and `warn(text)`. It gets `changed()` when `isOpen`, `obstacle` or `queuedBytes` may
 * have changed, and `ended(reason)` unless `close` ended it.
 */
export class SerialLine {
  isOpen = false;
  obstacle = ""; // why it waits for a connection
  #uuid;
  #listener;
  #socket = null;
  #retry = null;
  #waitsUntil = performance.now() + WAIT_MS_MAX;
  #openedAt = null;
  #queue = new Uint8Array();
  #sentBytes = 0;
  #writtenBytes = 0;

  constructor(uuid, listener) {
    this.#uuid = uuid;
    this.#listener = listener;
    this.#connect();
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
    clearTimeout(this.#retry);
    this.isOpen = false;
    this.#socket.onmessage = null;
    this.#socket.onclose = null;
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

  #connect() {
    const { token } = session;
    const url = `${location.origin.replace("http", "ws")}/instances/${this.#uuid}/console`;
    const decoder = new TextDecoder(); // A character can span two messages.
    let problem = null;
    this.#sentBytes = 0;
    this.#writtenBytes = 0;
    this.#socket = new WebSocket(url, ["fleet.console", `fleet.token.${token}`]);
    this.#socket.binaryType = "arraybuffer";
    this.#socket.onmessage = ({ data }) => {
      if (data instanceof ArrayBuffer) return this.#listener.output(decoder.decode(data, { stream: true }));
      const message = JSON.parse(data);
      if (message.type === "refused") problem = message.problem;
      else this.#take(message);
    };
    this.#socket.onclose = (closing) => (problem ? this.#refused(problem, token) : this.#closed(closing));
  }

  #take({ type, bytes }) {
    if (type === "attached") {
      this.isOpen = true;
      this.#openedAt = performance.now();
      this.obstacle = "";
      this.#listener.changed();
    } else if (type === "written") {
      this.#writtenBytes = bytes;
      this.#flush();
    } else if (type === "skipped") {
      this.#listener.warn(`${bytes} bytes of output were skipped, because they came too fast.`);
    }
  }

  #refused(problem, token) {
    const { status, state } = problem;
    if (STATES_BEFORE_RUNNING.includes(state)) return this.#wait(`the guest is ${state}`);
    // During a migration, the ledger names the old node for a moment longer than the guest is there.
    const isTransient = this.#openedAt !== null && (status === 503 || state === "running");
    if (isTransient) return this.#wait(problem.detail);
    this.#listener.ended(refusal(status, problem, token).message);
  }

  #closed({ code, reason }) {
    const now = performance.now();
    if (this.isOpen && now - this.#openedAt > STABLE_MS) this.#waitsUntil = now + WAIT_MS_MAX;
    this.isOpen = false;
    if (this.#queue.length) this.#listener.warn("The rest of the paste was dropped.");
    this.#queue = new Uint8Array();
    if (this.#openedAt === null) {
      this.#listener.ended("the API does not answer, or its proxy does not pass WebSockets on");
    } else if (TRANSIENT_CLOSINGS.includes(code)) {
      this.#wait(reason || "the connection to the API was lost");
    } else {
      this.#listener.ended(reason);
    }
  }

  #wait(obstacle) {
    if (performance.now() > this.#waitsUntil) return this.#listener.ended(obstacle);
    this.obstacle = obstacle;
    this.#retry = setTimeout(() => this.#connect(), RETRY_MS);
    this.#listener.changed();
  }
}
