// What noVNC takes for a WebSocket: one connection's message port. lib/screen-line.js has the other end.

const UPDATE_REQUEST = 3;
// A request that is not incremental, for the pixel at 0, 0. The server must answer it even if nothing has changed.
const PROBE = Uint8Array.of(UPDATE_REQUEST, 0, 0, 0, 0, 0, 0, 1, 0, 1);

// noVNC sends each message by itself.
const asksForChanges = (bytes) => bytes.length === PROBE.length && bytes[0] === UPDATE_REQUEST && bytes[1] === 1;

export class Channel {
  // noVNC requires these.
  binaryType = "arraybuffer";
  protocol = "";
  readyState = WebSocket.OPEN;
  onopen = null;
  onmessage = null;
  onerror = null;
  onclose = null;

  isPastHandshake = false;
  #port;
  #heldRequest = null;

  constructor(port) {
    this.#port = port;
    port.onmessage = ({ data }) => this.#take(data);
    document.addEventListener("visibilitychange", this);
  }

  /** A hidden tab asks for no picture, so it costs neither the browser nor the node anything. */
  send(view) {
    const bytes = view.slice(); // noVNC reuses its buffer
    if (document.hidden && asksForChanges(bytes)) this.#heldRequest = bytes;
    else this.#port.postMessage({ type: "bytes", bytes });
  }

  /** Only noVNC calls it, after an error. */
  close() {
    this.#port.postMessage({ type: "failed" });
    this.#end();
  }

  handleEvent() {
    const request = this.#heldRequest;
    this.#heldRequest = null;
    if (request) this.send(request);
  }

  #take({ type, bytes }) {
    if (type === "bytes") {
      this.onmessage({ data: bytes });
      this.#port.postMessage({ type: "read", size: bytes.byteLength });
    } else if (type === "probe" && this.isPastHandshake) {
      this.send(PROBE);
    } else if (type === "closed") {
      this.#end();
      this.onclose({});
    }
  }

  #end() {
    this.readyState = WebSocket.CLOSED;
    this.#port.close();
    document.removeEventListener("visibilitychange", this);
  }
}
