// A terminal on a guest's serial port. xterm.js runs in a sandboxed frame; the token and the connection stay here.

import { el, patch } from "../lib/dom.js";
import { fileSize } from "../lib/format.js";
import { SerialLine } from "../lib/serial-line.js";
import { button } from "./widgets.js";

const LOAD_MS_MAX = 15_000;
const WARNING_MS = 10_000;
// A phone's keyboard lacks these.
const TOUCH_KEYS = { Esc: "\x1b", Tab: "\t", "Ctrl-C": "\x03", "Ctrl-D": "\x04", Up: "\x1b[A", Down: "\x1b[B" };

export class Terminal {
  #frame = el("iframe", { src: "/terminal/", sandbox: "allow-scripts", title: "Terminal; Ctrl-] leaves it" });
  #controls = el("div.row");
  #status = el("p.soft", { role: "status" });
  element = el("div.terminal", { tabindex: -1 }, this.#controls, this.#frame, this.#status);
  #channel = new MessageChannel();
  #uuid;
  #history;
  #onEnd;
  #line = null;
  #size = null;
  #warning = "";
  #loadTimer = null;
  #warningTimer = null;

  /**
   * `history` is shown first. It must be plain text: the terminal would answer old queries by typing into the guest.
   * `onEnd(reason)` must call `close`; it gets no reason if the user has left.
   */
  constructor(uuid, history, onEnd) {
    this.#uuid = uuid;
    this.#history = history;
    this.#onEnd = onEnd;
    this.#channel.port1.onmessage = ({ data }) => this.#take(data);
    this.#frame.addEventListener("load", () => this.#greetFrame(), { once: true });
    this.#draw();
  }

  close() {
    clearTimeout(this.#loadTimer);
    clearTimeout(this.#warningTimer);
    this.#channel.port1.close();
    this.#line?.close();
  }

  #greetFrame() {
    // A sandboxed frame has no origin that could be named.
    this.#frame.contentWindow.postMessage(null, "*", [this.#channel.port2]);
    this.#loadTimer = setTimeout(() => this.#onEnd("xterm.js did not load"), LOAD_MS_MAX);
  }

  #tellFrame(type, text) {
    this.#channel.port1.postMessage({ type, text });
  }

  #take({ type, bytes, rows, columns }) {
    if (type === "loaded") clearTimeout(this.#loadTimer);
    if (type === "input") this.#line?.send(bytes);
    if (type === "leave") this.#onEnd();
    if (type === "size") {
      this.#size = `rows ${Number(rows)} cols ${Number(columns)}`;
      if (!this.#line) this.#connect();
      this.#draw();
    }
  }

  #connect() {
    this.#tellFrame("output", this.#history.replaceAll("\n", "\r\n"));
    if (this.element.contains(document.activeElement)) this.#focus();
    this.#line = new SerialLine(this.#uuid, {
      output: (text) => this.#tellFrame("output", text),
      changed: () => this.#draw(),
      warn: (text) => this.#warn(text),
      ended: this.#onEnd,
    });
  }

  #focus() {
    this.#frame.focus({ preventScroll: true });
    this.#tellFrame("focus");
  }

  #type(text) {
    this.#line?.send(new TextEncoder().encode(text));
    this.#focus();
  }

  async #paste() {
    try {
      this.#tellFrame("paste", await navigator.clipboard.readText());
    } catch {
      this.#warn("The browser does not let this button read the clipboard. Paste with the keyboard.");
    }
    this.#focus();
  }

  #toggleMaximized() {
    this.element.classList.toggle("maximized");
    this.#draw();
    this.#focus();
  }

  #warn(text) {
    clearTimeout(this.#warningTimer);
    this.#warning = text;
    if (text) this.#warningTimer = setTimeout(() => this.#warn(""), WARNING_MS);
    this.#draw();
  }

  #statusText() {
    if (this.#line?.obstacle) return `Waiting to connect: ${this.#line.obstacle}.`;
    if (!this.#line?.isOpen) return "Connecting…";
    if (this.#line.queuedBytes) return `Pasting, ${fileSize(this.#line.queuedBytes)} left. Ctrl-C drops the rest.`;
    return "Connected. Enter shows the prompt. Log out before you leave, or your session stays open.";
  }

  #draw() {
    const disabled = !this.#line?.isOpen && "true";
    const action = (key, text, onclick, title) =>
      el("button", { type: "button", key, onclick, title, "aria-disabled": disabled }, text);
    const stty = `stty ${this.#size}`;
    const touchKeys = Object.entries(TOUCH_KEYS).map(([name, text]) => action(name, name, () => this.#type(text)));
    const sizing = this.element.classList.contains("maximized") ? "Shrink" : "Maximize";
    patch(
      this.#controls,
      this.#size && action("stty", `Type ${stty}`, () => this.#type(`${stty}\r`), "Tells the guest's shell this size"),
      action("paste", "Paste", () => this.#paste()),
      el("button.end", { type: "button", key: "sizing", onclick: () => this.#toggleMaximized() }, sizing),
      button("Disconnect", () => this.#onEnd()),
      el("div.row.touch-keys", touchKeys),
    );
    patch(this.#status, this.#warning ? el("span.warn", this.#warning) : this.#statusText());
  }
}
