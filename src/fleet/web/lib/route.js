// The address of a view: #/section/id?query. It holds the filters and the page, so every view can be linked.

import { queryString } from "./api.js";
import { refresh } from "./live.js";

export function route() {
  const [, path, search] = location.hash.match(/^#?\/?([^?]*)(.*)/);
  return { path, query: Object.fromEntries(new URLSearchParams(search)) };
}

export const href = (path, query = {}) => `#/${path}${queryString(query)}`;
export const go = (path, query) => location.assign(href(path, query));

/** Replace the query without rebuilding the view. */
export function setQuery(query, state = null) {
  history.replaceState(state, "", href(route().path, query));
  refresh();
}
