// The line between a guest's screen and the frame that draws it. It carries RFB, and does not read it.
//
// A browser cannot slow a WebSocket down. But QEMU sends a picture only on request, and noVNC asks for the next when
// it has decoded the last. The limits here catch the rest: a frame that hangs, or a guest that floods it with cursors.

import { GuestSocket } from "./guest-socket.js";

const WAIT_MS_MAX = 600_000;
const UNREAD_BYTES_MAX = 64 * 1024 ** 2; // a raw picture of the largest screen that QEMU has is 56 MiB
const UNSENT_BYTES_MAX = 64 * 1024; // older keys and clicks were meant for a picture that may be gone
const TICK_MS = 5000;
const SILENT_TICKS_MAX = 5;

/**
 * Each connection has a message port of its own, so that no byte of an old connection reaches a new one.
 *
 * | message           | direction      | meaning                                      |
 * |-------------------|----------------|----------------------------------------------|
 * | `bytes {bytes}`   | both           | RFB                                          |
 * | `read {size}`     | from the frame | noVNC has taken so many more bytes           |
 * | `probe`           | to the frame   | ask the guest for a pixel, as a sign of life |
 * | `failed`          | from the frame | noVNC has given up                           |
 * | `closed`          | to the frame   | the connection has ended                     |
 *
 * `listener` gets `opened(port)` with the frame's end. It gets `changed()` and `ended(reason)` as from `GuestSocket`.
 */
export class ScreenLine {
  #listener;
  #socket;
  #port = null;
  #unreadBytes = 0;
  #silentTicks = 0;
  #ticker = setInterval(() => this.#checkSilence(), TICK_MS);

  constructor(uuid, listener) {
    this.#listener = listener;
    const handlers = {
      opened: () => this.#openPort(),
      bytes: (bytes) => this.#passToFrame(bytes),
      notified: () => {},
      lost: () => this.#closePort(),
      changed: () => {
        this.#silentTicks = 0;
        listener.changed();
      },
      ended: listener.ended,
    };
    this.#socket = new GuestSocket(`/instances/${uuid}/screen`, WAIT_MS_MAX, handlers, { namesFinalCauses: true });
  }

  get isOpen() {
    return this.#socket.isOpen;
  }

  get obstacle() {
    return this.#socket.obstacle;
  }

  close() {
    clearInterval(this.#ticker);
    this.#socket.close();
    this.#closePort();
  }

  #openPort() {
    const channel = new MessageChannel();
    this.#port = channel.port1;
    this.#port.onmessage = ({ data }) => this.#take(data);
    this.#unreadBytes = 0;
    this.#listener.opened(channel.port2);
  }

  #closePort() {
    if (!this.#port) return;
    this.#port.onmessage = null;
    this.#port.postMessage({ type: "closed" });
    this.#port.close();
    this.#port = null;
  }

  #passToFrame(bytes) {
    this.#silentTicks = 0;
    this.#unreadBytes += bytes.byteLength;
    if (this.#unreadBytes > UNREAD_BYTES_MAX) this.#listener.ended("this browser cannot keep up with the screen");
    else this.#port.postMessage({ type: "bytes", bytes }, [bytes]);
  }

  #take({ type, bytes, size }) {
    if (type === "read") this.#unreadBytes -= size;
    if (type === "failed") this.#listener.ended("noVNC cannot read what the guest's display sends");
    if (type === "bytes") {
      if (this.#socket.unsentBytes > UNSENT_BYTES_MAX) this.#socket.reconnect("the API takes no more input");
      else this.#socket.send(bytes);
    }
  }

  /** A page sees no pings. If the API's host dies, an idle screen would show its last picture as if it were live. */
  #checkSilence() {
    if (document.hidden) {
      this.#silentTicks = 0;
      return;
    }
    this.#silentTicks += 1;
    if (this.#silentTicks > SILENT_TICKS_MAX) this.#socket.reconnect("the screen does not answer");
    else if (this.#silentTicks > 1) this.#port?.postMessage({ type: "probe" });
  }
}
