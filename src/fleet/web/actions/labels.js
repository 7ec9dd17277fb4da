// Changes the labels of a node.

import { may, request } from "../lib/api.js";
import { changedKeys } from "../lib/changes.js";
import { el } from "../lib/dom.js";
import { pairTexts } from "../lib/format.js";
import { PAIRS } from "../lib/types.js";
import { openAction } from "../ui/dialog.js";
import { button } from "../ui/widgets.js";

const FIELD = "label_changes"; // The API's refusal names it.

function effect([key, value]) {
  const [label] = pairTexts({ [key]: value });
  return el("p", value === null ? "This removes " : "This sets ", el("code", label), ".");
}

const changeLabels = ({ name, labels }) => ({
  title: `Change the labels of ${name}`,
  intro: "An instance can require labels of its node. No guest moves when they change.",
  confirm: "Save",
  fields: [
    { name: FIELD, label: "Labels", type: { ...PAIRS, rows: 5 }, value: labels, hint: "One key=value per line." },
  ],
  preview(body) {
    const changes = changedKeys(labels, body[FIELD]);
    return changes ? Object.entries(changes).map(effect) : el("p", "Nothing has changed yet.");
  },
  async run(body) {
    const changes = changedKeys(labels, body[FIELD]);
    if (changes) await request("PUT", `/nodes/${name}`, { [FIELD]: changes });
  },
});

export const labelsButton = (node) =>
  may("PUT /nodes/{name}") && button("Change labels", () => openAction(changeLabels(node)), "plain");
