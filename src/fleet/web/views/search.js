// The box in the header that finds instances and nodes, by name or by address.

import { addressesOf } from "../lib/addresses.js";
import { Problem, get, may } from "../lib/api.js";
import { el, patch } from "../lib/dom.js";
import { sentence } from "../lib/format.js";
import { sortedBy } from "../lib/order.js";
import { href } from "../lib/route.js";
import { badge } from "../ui/widgets.js";
import { findNodes } from "./nodes.js";

const TYPING_MS = 250;
const INSTANCES_READ = 100;
const SHOWN = { instances: 8, nodes: 4 };
const LABEL = "Find an instance, node or address";

// A hit has a `name`, its `addresses`, its `state`, a `note`, and the `path` of its page. An instance also has a
// `fullName`, with its namespace.

const contains = (text, part) => text.toLowerCase().includes(part.toLowerCase());

async function instanceHits(text) {
  const { items, next_cursor: next } = await get("/instances", { search: text, limit: INSTANCES_READ });
  const hits = items.map((instance) => ({
    name: instance.name,
    fullName: `${instance.namespace}/${instance.name}`,
    addresses: addressesOf(instance),
    state: instance.state,
    note: [instance.namespace, instance.node].filter(Boolean).join(" on "),
    path: `instances/${instance.uuid}`,
  }));
  return { hits, hasMore: Boolean(next) || hits.length > SHOWN.instances };
}

async function nodeHits(text) {
  if (!may("GET /nodes")) return { hits: [], hasMore: false };
  const addresses = (node) => [node.host.address].filter(Boolean);
  const matches = (node) => [node.name, ...addresses(node)].some((value) => contains(value, text));
  const { items, next_cursor: next } = await findNodes(undefined, matches);
  const hits = items.map((node) => ({
    name: node.name,
    addresses: addresses(node),
    state: node.state,
    note: "node",
    path: `nodes/${node.name}`,
  }));
  return { hits, hasMore: Boolean(next) || hits.length > SHOWN.nodes };
}

function hitLink({ name, addresses, state, note, path }, text) {
  const address = addresses.find((one) => contains(one, text)) ?? addresses[0];
  const details = [address, note].filter(Boolean).join(" · ");
  return el("a.row", { key: path, href: href(path) }, el("b", name), badge(state), el("small.end", details));
}

/** An exact match comes first, so that Enter opens it: web-1 is also a part of web-10. */
async function results(text) {
  const [instances, nodes] = await Promise.all([instanceHits(text), nodeHits(text)]);
  const isExact = ({ name, fullName = name, addresses }) =>
    [name, fullName, ...addresses].some((one) => one.toLowerCase() === text.toLowerCase());
  const exactFirst = (hits) => sortedBy(hits, (hit) => (isExact(hit) ? 0 : 1));
  const best = ({ hits }, count) => exactFirst(sortedBy(hits, ({ name }) => name)).slice(0, count);
  const hits = exactFirst([...best(instances, SHOWN.instances), ...best(nodes, SHOWN.nodes)]);
  const more = (list) => el("a", { key: list, href: href(list, { search: text }) }, `More ${list}`);
  return [
    hits.map((hit) => hitLink(hit, text)),
    instances.hasMore && more("instances"),
    nodes.hasMore && more("nodes"),
    !hits.length && el("p.soft", "Nothing was found."),
  ];
}

export function searchBox() {
  const typing = { autocomplete: "off", autocapitalize: "off", spellcheck: "false", maxlength: 255 };
  const input = el("input", { type: "search", placeholder: LABEL, "aria-label": LABEL, ...typing });
  const list = el("div.card.hits", { "aria-live": "polite", hidden: true });
  const form = el("form", { id: "search", role: "search" }, input, list);
  let epoch = 0; // Only the answer to the newest text may draw.
  let timer;

  function close() {
    clearTimeout(timer);
    epoch++;
    list.hidden = true;
    patch(list);
  }

  function clear() {
    input.value = "";
    close();
  }

  /** Return whether the list now has the hits of the typed text. */
  async function find() {
    clearTimeout(timer);
    const own = ++epoch;
    const text = input.value.trim();
    if (!text) {
      close();
      return false;
    }
    const content = await results(text).catch((error) => {
      if (!(error instanceof Problem)) throw error;
      return el("p.bad", sentence(error.message));
    });
    if (own !== epoch) return false;
    patch(list, content);
    list.hidden = false;
    return true;
  }

  function moveFocus(steps) {
    const stops = [input, ...list.querySelectorAll("a")];
    stops[stops.indexOf(document.activeElement) + steps]?.focus();
  }

  input.oninput = () => {
    clearTimeout(timer);
    epoch++;
    timer = setTimeout(find, TYPING_MS);
  };
  input.onfocus = () => list.hidden && find();
  form.onsubmit = async (event) => {
    event.preventDefault();
    if (await find()) list.querySelector("a")?.click();
  };
  form.onkeydown = (event) => {
    if (event.key === "Escape") {
      input.focus();
      clear();
    }
    const steps = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (!steps) return;
    event.preventDefault();
    moveFocus(steps);
  };
  list.onmousedown = (event) => event.preventDefault(); // Safari gives a link no focus, so the list would close first.
  list.onclick = (event) => event.target.closest("a") && setTimeout(clear);
  form.addEventListener("focusout", (event) => form.contains(event.relatedTarget) || close());
  addEventListener("sessionchange", clear);
  return form;
}
