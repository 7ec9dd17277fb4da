// A guest's screen. noVNC runs in a sandboxed frame; the token and the connection stay here.

import { el, patch } from "../lib/dom.js";
import { ScreenLine } from "../lib/screen-line.js";
import { button } from "./widgets.js";

const LOAD_MS_MAX = 60_000;
const NOT_LOADED = "noVNC did not load; a proxy may have changed the headers of /screen/";
const CTRL_ALT = ["ControlLeft", "AltLeft"];
// A phone's keyboard lacks these, or the user's own system keeps them.
const MORE_KEYS = {
  Esc: ["Escape"],
  Tab: ["Tab"],
  Enter: ["Enter"],
  Space: ["Space"],
  Backspace: ["Backspace"],
  Up: ["ArrowUp"],
  Down: ["ArrowDown"],
  Left: ["ArrowLeft"],
  Right: ["ArrowRight"],
  "Ctrl-C": ["ControlLeft", "KeyC"],
  "Alt-Tab": ["AltLeft", "Tab"],
  Windows: ["MetaLeft"],
  "Ctrl-Alt-F1": [...CTRL_ALT, "F1"],
  "Ctrl-Alt-F2": [...CTRL_ALT, "F2"],
};

export class Screen {
  #frame = el("iframe", { src: "/screen/", sandbox: "allow-scripts", title: "Screen; Ctrl-] leaves it" });
  #controls = el("div.row");
  #status = el("p.soft", { role: "status" });
  element = el("div.screen", { tabindex: -1 }, this.#controls, this.#frame, this.#status);
  #channel = new MessageChannel();
  #listeners = new AbortController();
  #uuid;
  #dialogs;
  #onEnd;
  #line = null;
  #loadTimer = null;
  #isShown = false;
  #isScaled = true;
  #showsMoreKeys = matchMedia("(pointer: coarse)").matches;

  /**
   * `dialogs` maps the text of a button to a function that returns an open dialog.
   * `onEnd(reason)` must call `close`; it gets no reason if the user has left.
   */
  constructor(uuid, dialogs, onEnd) {
    this.#uuid = uuid;
    this.#dialogs = dialogs;
    this.#onEnd = onEnd;
    this.#channel.port1.onmessage = ({ data }) => this.#take(data);
    this.#frame.addEventListener("load", () => this.#greetFrame(), { once: true });
    const { signal } = this.#listeners;
    document.addEventListener("fullscreenchange", () => document.fullscreenElement || this.#shrink(), { signal });
    this.#draw();
  }

  close() {
    this.#listeners.abort();
    clearTimeout(this.#loadTimer);
    this.#line?.close();
    this.#channel.port1.close();
    this.#shrink();
  }

  get #isMaximized() {
    return this.element.classList.contains("maximized");
  }

  #greetFrame() {
    // A sandboxed frame has no origin that could be named.
    this.#frame.contentWindow.postMessage(null, "*", [this.#channel.port2]);
    this.#loadTimer = setTimeout(() => this.#onEnd(NOT_LOADED), LOAD_MS_MAX);
  }

  #tellFrame(message, ports = []) {
    this.#channel.port1.postMessage(message, ports);
  }

  #take({ type }) {
    if (type === "loaded" && !this.#line) this.#connect();
    if (type === "unloadable") this.#onEnd(NOT_LOADED);
    if (type === "leave") this.#controls.querySelector("button").focus();
    if (type === "shown") {
      this.#isShown = true;
      this.#draw();
    }
  }

  #connect() {
    clearTimeout(this.#loadTimer);
    this.#line = new ScreenLine(this.#uuid, {
      opened: (port) => {
        this.#isShown = false;
        this.#tellFrame({ type: "connect" }, [port]);
        if ([this.element, this.#frame].includes(document.activeElement)) this.#focus();
      },
      changed: () => this.#draw(),
      ended: this.#onEnd,
    });
  }

  #focus() {
    this.#frame.focus({ preventScroll: true });
    this.#tellFrame({ type: "focus" });
  }

  #press(codes) {
    this.#tellFrame({ type: "press", codes });
    this.#focus();
  }

  /** The next key belongs to the guest, which may wait only seconds for it after a reset. */
  #openDialog(open) {
    open().addEventListener("close", () => this.#focus(), { signal: this.#listeners.signal });
  }

  #toggleScaling() {
    this.#isScaled = !this.#isScaled;
    this.#tellFrame({ type: "scale", isScaled: this.#isScaled });
    this.#draw();
    this.#focus();
  }

  #toggleMoreKeys() {
    this.#showsMoreKeys = !this.#showsMoreKeys;
    this.#draw();
  }

  /** The whole page takes the display, so that dialogs stay usable. */
  async #maximize() {
    this.element.classList.add("maximized");
    this.#draw();
    this.#focus();
    try {
      await document.documentElement.requestFullscreen();
      await navigator.keyboard?.lock(); // The guest then gets Esc, Alt-Tab and Ctrl-W too.
    } catch {
      // The screen still fills the window. An iPhone allows no more.
    }
  }

  #shrink() {
    if (!this.#isMaximized) return;
    this.element.classList.remove("maximized");
    navigator.keyboard?.unlock();
    if (document.fullscreenElement) document.exitFullscreen();
    this.#draw();
  }

  #statusText() {
    if (this.#line?.obstacle) return `Waiting to connect: ${this.#line.obstacle}.`;
    if (!this.#line?.isOpen || !this.#isShown) return "Connecting…";
    return "The screen is live. Ctrl-] frees the keyboard. Log out before you leave, or your session stays open.";
  }

  #draw() {
    const control = (key, text, onclick, attributes) =>
      el("button", { type: "button", key, onclick, ...attributes }, text);
    const whileShown = { "aria-disabled": !(this.#line?.isOpen && this.#isShown) && "true" };
    const keyButton = ([name, codes]) => control(name, name, () => this.#press(codes), whileShown);
    const toggleSize = () => (this.#isMaximized ? this.#shrink() : this.#maximize());
    patch(
      this.#controls,
      control("keys", "More keys", () => this.#toggleMoreKeys(), { "aria-expanded": String(this.#showsMoreKeys) }),
      keyButton(["Ctrl-Alt-Del", [...CTRL_ALT, "Delete"]]),
      Object.entries(this.#dialogs).map(([text, open]) => button(text, () => this.#openDialog(open))),
      control("scaling", this.#isScaled ? "Actual size" : "Scale to fit", () => this.#toggleScaling()),
      control("size", this.#isMaximized ? "Leave full screen" : "Full screen", toggleSize),
      button("Close screen", () => this.#onEnd()),
      this.#showsMoreKeys && el("div.row.more-keys", Object.entries(MORE_KEYS).map(keyButton)),
    );
    patch(this.#status, this.#statusText());
  }
}
