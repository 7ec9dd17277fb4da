// Checkboxes for the networks of an instance. They edit a field of names, which also takes others.

import { addressCount } from "../lib/addresses.js";
import { get, may } from "../lib/api.js";
import { el, patch } from "../lib/dom.js";

const NETWORKS_SHOWN = 12;
const NODES_READ = 25;

function choice(field, { name, details }) {
  function oninput(event) {
    const others = (field.read() ?? []).filter((other) => other !== name);
    field.write(event.target.checked ? [...others, name] : others);
  }
  return el("label.row", el("input", { type: "checkbox", value: name, oninput }), name, el("small", details));
}

/** The cluster networks that the user may join. The admin also gets the other networks of the first nodes. */
async function offeredNetworks() {
  const [networks, nodes] = await Promise.all([
    get("/networks", { limit: NETWORKS_SHOWN + 1 }),
    may("GET /nodes") ? get("/nodes", { limit: NODES_READ }) : { items: [] },
  ]);
  const described = ({ name, subnet, second_subnet: secondSubnet, addresses_free: free }) => ({
    name,
    details: [subnet, secondSubnet, free !== null && `${addressCount(free)} free`].filter(Boolean).join(" · "),
  });
  const covered = networks.items.flatMap((network) => [network.name, network.node_network]);
  const ofNodes = new Set(nodes.items.flatMap((node) => node.worker?.networks ?? []));
  const others = [...ofNodes].filter((name) => !covered.includes(name));
  return [...networks.items.map(described), ...others.map((name) => ({ name, details: "node network" }))];
}

function noteOfCreate(networks) {
  const fallback = `${networks.length ? "If you tick none, the" : "The"} guest joins the first network open to it.`;
  return [fallback, networks.length > NETWORKS_SHOWN && " Type the names of others under “More network options”."];
}

/** `note(networks)` returns the text below the checkboxes. */
export function networkChoice(field, note = noteOfCreate) {
  const choices = el("div.choices", { "aria-busy": "true" });
  function followField() {
    const names = field.read() ?? [];
    for (const box of choices.querySelectorAll("input")) box.checked = names.includes(box.value);
  }
  function show(networks) {
    const boxes = networks.slice(0, NETWORKS_SHOWN).map((network) => choice(field, network));
    patch(choices, boxes, el("small", note(networks)));
    choices.ariaBusy = null;
    followField();
  }
  field.input.addEventListener("input", followField);
  field.input.addEventListener("written", followField);
  offeredNetworks().then(show, () => show([])); // The preview reports an outage.
  return el("div.field.wide", { role: "group", "aria-label": "Networks" }, el("p", "Networks"), choices);
}
