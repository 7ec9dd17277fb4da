// Checkboxes for the cluster networks, below a field of names. The field also takes node networks, and sets the order.

import { addressCount } from "../lib/addresses.js";
import { get } from "../lib/api.js";
import { el, patch } from "../lib/dom.js";
import { link } from "./widgets.js";

const NETWORKS_SHOWN = 12;

function choice(field, { name, subnet, addresses_free: free }) {
  function oninput(event) {
    const others = (field.read() ?? []).filter((other) => other !== name);
    field.write(event.target.checked ? [...others, name] : others);
  }
  const details = [subnet, free !== null && `${addressCount(free)} free`].filter(Boolean).join(" · ");
  return el("label.row", el("input", { type: "checkbox", value: name, oninput }), name, el("small", details));
}

export function offerNetworks(field) {
  const choices = el("div.choices", { role: "group", "aria-label": "Cluster networks" });
  function followField() {
    const names = field.read() ?? [];
    for (const box of choices.querySelectorAll("input")) box.checked = names.includes(box.value);
  }
  function show({ items, next_cursor: next }) {
    const offered = items.slice(0, NETWORKS_SHOWN).map((network) => choice(field, network));
    patch(choices, offered, (next || items.length > NETWORKS_SHOWN) && link("All networks", "networks"));
    followField();
  }
  field.element.append(choices);
  field.input.addEventListener("input", followField);
  field.input.addEventListener("written", followField);
  get("/networks", { limit: NETWORKS_SHOWN }).then(show, () => {}); // The preview reports an outage.
}
