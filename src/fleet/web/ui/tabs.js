// The tabs of a page. Each is a link, with `tab=NAME` in the address.

import { el } from "../lib/dom.js";
import { refresh } from "../lib/live.js";
import { href, route } from "../lib/route.js";

const nameOf = (title) => title.toLowerCase();

/** The title that the address names, or else the first. */
export const chosenTab = (titles) => titles.find((title) => nameOf(title) === route().query.tab) ?? titles[0];

/** Changes the address without rebuilding the view, so that the focus and an open terminal stay. */
function follow(event) {
  if (event.ctrlKey || event.metaKey || event.shiftKey) return; // for a new window
  event.preventDefault();
  const { hash } = event.currentTarget;
  if (hash !== location.hash) history.pushState(null, "", hash);
  refresh();
}

export const tabLink = (text, title, attributes = {}) =>
  el("a", { href: href(route().path, { tab: nameOf(title) }), onclick: follow, ...attributes }, text);

export function tabBar(titles) {
  const chosen = chosenTab(titles);
  const tab = (title) => tabLink(title, title, { key: title, "aria-current": title === chosen && "page" });
  return el("nav.tabs", { "aria-label": "Tabs" }, titles.map(tab));
}
