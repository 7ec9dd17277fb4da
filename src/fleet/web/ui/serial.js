// A guest's serial console: the end of its log, or a terminal once the user asks for one.

import { get, session } from "../lib/api.js";
import { el, isSelected } from "../lib/dom.js";
import { live } from "../lib/live.js";
import { disconnection } from "./disconnection.js";
import { Terminal } from "./terminal.js";
import { button, copyable } from "./widgets.js";

const TAIL_BYTES = 65536;
const CONTROL = /\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*\x07|[ -/]*[0-~])|[\x00-\x08\x0b-\x1f\x7f-\x9f]/g;

const installHint = (uuid) =>
  el(
    "p.soft",
    "To type here, the admin must install the package ",
    copyable("node-xterm"),
    " on the control hosts. Until then, use ",
    copyable(`fleet instance console ${uuid} --attach`),
    ".",
  );

const connectOffer = (connect) =>
  el(
    "div.row.connect",
    button("Connect", connect, "primary"),
    el("p.soft", "Opens a terminal to type in. Anybody else who is connected is disconnected."),
  );

/** `connect` gets the text that is shown. */
function logView(uuid, connect) {
  const screen = el("pre.serial", { tabindex: 0, role: "region", "aria-label": "Console output" });
  screen.drawsItself = true;
  let log = "";
  let offset = -TAIL_BYTES;
  let hasTerminal = null;
  const plainLog = () => log.replace(CONTROL, "");
  return live(async () => {
    hasTerminal ??= (await get("/terminal/status")).installed;
    const from = offset;
    const part = await get(`/instances/${uuid}/console`, { offset, limit: TAIL_BYTES });
    if (from === offset) {
      log = (log + part.content).slice(-TAIL_BYTES);
      offset = part.next_offset;
    }
    const follows = screen.scrollHeight - screen.scrollTop - screen.clientHeight < 8;
    if (follows && !isSelected(screen)) {
      screen.textContent = plainLog() || "No output yet.";
      requestAnimationFrame(() => (screen.scrollTop = screen.scrollHeight));
    }
    return [hasTerminal && connectOffer(() => connect(plainLog())), screen, !hasTerminal && installHint(uuid)];
  });
}

/** It never connects by itself, because a guest has one console, and the newest connection takes it. */
class SerialConsole extends HTMLElement {
  drawsItself = true;
  #terminal = null;
  #listeners = null;

  connectedCallback() {
    this.#listeners = new AbortController();
    const { signal } = this.#listeners;
    // The API keeps a connection whose token has expired, but whoever signs in next may be somebody else.
    addEventListener("sessionchange", () => !session && this.#disconnect("your session has ended"), { signal });
    addEventListener("pagehide", () => this.#disconnect(), { signal });
    this.#showLog();
  }

  disconnectedCallback() {
    this.#listeners.abort();
    this.#terminal?.close();
    this.#terminal = null;
  }

  #showLog(reason, state) {
    const log = logView(this.uuid, (history) => this.#connect(history));
    this.replaceChildren(log);
    if (reason) this.prepend(disconnection(this.uuid, `Not connected: ${reason}`, state));
  }

  #connect(history) {
    this.#terminal = new Terminal(this.uuid, history, (reason, state) => this.#disconnect(reason, state));
    const { element } = this.#terminal;
    this.replaceChildren(element);
    element.focus({ preventScroll: true });
    element.scrollIntoView({ block: "nearest" });
  }

  #disconnect(reason, state) {
    if (!this.#terminal) return;
    const hadFocus = this.contains(document.activeElement);
    this.#terminal.close();
    this.#terminal = null;
    this.#showLog(reason, state);
    // Not on Connect: the Enter of somebody who is still typing would take the console back.
    if (hadFocus) this.focus({ preventScroll: true });
  }
}
customElements.define("serial-console", SerialConsole);

export const serialConsole = (uuid) => Object.assign(el("serial-console", { key: uuid, tabindex: -1 }), { uuid });
