// Filters and pages of a list. Both live in the address.

import { el } from "../lib/dom.js";
import { live } from "../lib/live.js";
import { route, setQuery } from "../lib/route.js";
import { words } from "../sentences/phrases.js";
import { empty } from "./widgets.js";

const TYPING_MS = 250;

/**
 * Each filter has `name`, `label`, and `choices` or a `placeholder`. `unset` is the text of the choice that selects
 * nothing. A change returns to the first page, and keeps the order.
 */
export function filterBar(...filters) {
  const controls = filters.filter(Boolean).map(({ name, label, choices, placeholder, unset = "any" }) => {
    const control = choices
      ? el(
          "select",
          { name },
          new Option(unset, ""),
          choices.map((choice) => new Option(words(choice), choice)),
        )
      : el("input", { name, placeholder, type: "search", autocomplete: "off", autocapitalize: "off" });
    control.value = route().query[name] ?? "";
    return el("label", el("span", label), control);
  });
  const form = el("form.filters", { role: "search", onsubmit: (event) => event.preventDefault() }, controls);
  const values = () => Object.fromEntries([...new FormData(form)].map(([name, text]) => [name, text.trim()]));
  let timer;
  form.oninput = () => {
    clearTimeout(timer);
    timer = setTimeout(() => form.isConnected && setQuery({ ...values(), sort: route().query.sort }), TYPING_MS);
  };
  return form;
}

/** `load(cursor, query)` returns a page of the API. `name` is the cursor's name in the address. */
export function pagedList({ load, draw, none, name = "after", seconds }) {
  async function content() {
    const { query } = route();
    const { items, next_cursor: next } = await load(query[name], query);
    const nothing = empty(next ? "Nothing was found so far. The next page searches further." : none);
    return [items.length ? draw(items) : nothing, (next || query[name]) && pager(name, query[name], next)];
  }
  return live(content, { seconds, key: name });
}

export function pager(name, current, next) {
  // Cursors only lead forwards, so the history entry remembers the way back.
  const trail = history.state?.[name] ?? [];
  const step = (text, enabled, cursor, newTrail) => {
    const turn = (event) => {
      setQuery({ ...route().query, [name]: cursor }, { ...history.state, [name]: newTrail });
      event.target.closest("live-region").scrollIntoView();
    };
    return el("button", { onclick: enabled ? turn : null, "aria-disabled": String(!enabled) }, text);
  };
  const back = step(current && !trail.length ? "First page" : "Previous", current, trail.at(-1), trail.slice(0, -1));
  return el("nav.row.pager", { "aria-label": "Pages" }, back, step("Next", next, next, [...trail, current]));
}
