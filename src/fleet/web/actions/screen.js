// The dialogs of a guest's open screen.

import { get, may, request } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { FLAG, TEXT } from "../lib/types.js";
import { openAction } from "../ui/dialog.js";
import { notice } from "../ui/widgets.js";

const TYPING_MS_MAX = 270_000; // The API stops typing a little earlier.
const TABLET = { virtual_hardware: { tablet: true } };

const typeText = (uuid, name) => ({
  title: `Type text into ${name}`,
  confirm: "Type",
  fields: [
    { name: "text", label: "Text", type: { ...TEXT, rows: 3, verbatim: true }, required: true },
    { name: "enter", label: "Press Enter after it", type: FLAG },
  ],
  preview: () => el("p", "The keys are those of a US keyboard. A guest with another layout gets other characters."),
  async run({ text = "", enter }, { signal, report }) {
    report(el("p.soft", "Typing… Close stops it."));
    await request("POST", `/instances/${uuid}/keys`, { text: enter ? `${text}\n` : text }, {}, TYPING_MS_MAX, signal);
  },
});

// It closes without following the operation: the screen shows the progress, and needs the keyboard.
const reset = (uuid, name) => ({
  title: `Reset ${name}`,
  confirm: "Reset",
  danger: true,
  preview: () => notice("warn", "This cuts the power and starts the guest again. It loses what it has not saved."),
  request: () => ["POST", `/instances/${uuid}/reboot`, { hard: true }],
});

const addTablet = (uuid, name) => ({
  title: `Give ${name} an exact pointer`,
  intro: "A guest with only a mouse moves its pointer at its own speed. With a tablet, its pointer follows yours.",
  confirm: "Add a tablet",
  async preview() {
    const { virtual_hardware: virtual } = await get(`/instances/${uuid}`);
    if (virtual?.tablet) return el("p", "You have asked for the tablet already. It comes at the next stop and start.");
    await request("PATCH", `/instances/${uuid}`, { ...TABLET, dry_run: true });
    return el("p", "The guest gets a USB tablet at its next stop and start. A reboot from inside is not enough.");
  },
  async run() {
    await request("PATCH", `/instances/${uuid}`, TABLET);
  },
});

/** Return a function for the text of each button. It opens the dialog, and returns it. */
export function screenDialogs({ uuid, name, virtual_hardware: virtual }) {
  const opener = (dialog) => () => openAction(dialog(uuid, name));
  return {
    "Type text": opener(typeText),
    Reset: opener(reset),
    ...(!virtual?.tablet && may("PATCH /instances/{uuid}") && { "Exact pointer": opener(addTablet) }),
  };
}
