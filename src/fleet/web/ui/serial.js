// The end of a guest's serial console.

import { get } from "../lib/api.js";
import { el, isSelected } from "../lib/dom.js";
import { live } from "../lib/live.js";
import { copyable } from "./widgets.js";

const TAIL_BYTES = 65536;
const CONTROL = /\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*\x07|[ -/]*[0-~])|[\x00-\x08\x0b-\x1f\x7f]/g;

const attachHint = (uuid) =>
  el(
    "p.soft",
    "To type while the guest runs, use ",
    copyable(`fleet instance console ${uuid} --attach`),
    " in a terminal. Ctrl-] ends it.",
  );

export function serialConsole(uuid) {
  const screen = el("pre.serial", { tabindex: 0, role: "region", "aria-label": "Console output" });
  screen.drawsItself = true;
  let [log, offset] = ["", -TAIL_BYTES];
  return live(async () => {
    const from = offset;
    const part = await get(`/instances/${uuid}/console`, { offset, limit: TAIL_BYTES });
    if (from === offset) [log, offset] = [(log + part.content).slice(-TAIL_BYTES), part.next_offset];
    const text = log.replace(CONTROL, "") || "No output yet.";
    const follows = screen.scrollHeight - screen.scrollTop - screen.clientHeight < 8;
    if (follows && !isSelected(screen)) {
      screen.textContent = text;
      requestAnimationFrame(() => (screen.scrollTop = screen.scrollHeight));
    }
    return [screen, attachHint(uuid)];
  });
}
