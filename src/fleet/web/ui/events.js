// The events of an instance, a node or a namespace as sentences, newest first. Each opens to what is stored.

import { get, may } from "../lib/api.js";
import { el, withCode } from "../lib/dom.js";
import { counted } from "../lib/format.js";
import { live } from "../lib/live.js";
import { pagedList } from "./list.js";
import { badge, facts, link, when } from "./widgets.js";

const ROWS = 12;
const FIRST_READ = 2 * ROWS;
const SECOND_READ = 100;

function stored({ message, at, payload }) {
  const text = (value) => (typeof value === "string" ? value : JSON.stringify(value));
  const fields = Object.entries({ at, ...payload }).map(([name, value]) => [name, text(value)]);
  return facts({ "Stored as": el("code", message), ...Object.fromEntries(fields) });
}

function related({ instance, fork, forked_from: source, task, decision }) {
  const links = [
    decision && may("GET /decisions") && link("The decision", `decisions/${decision}`),
    instance && link("The instance", `instances/${instance}`),
    fork && link("The fork", `instances/${fork}`),
    source && link("Its source", `instances/${source}`),
    task && may("GET /tasks/{uuid}") && link("The task", `tasks/${task}`),
  ];
  return links.some(Boolean) && el("div.row", links);
}

const levelBadge = ({ level }) => level !== "info" && badge(level);

/** A list of `events` in which the routine ones are folded into a last line. */
function story(events, draw, tag, noun) {
  const { routine = [], notable = [] } = Object.groupBy(events, (event) => (event.routine ? "routine" : "notable"));
  const folded = el("details", el("summary.soft", counted(routine.length, noun)), el("ol.folded", routine.map(draw)));
  return el(tag, notable.map(draw), routine.length > 0 && el("li", { key: "routine" }, folded));
}

/** The steps of a decision, oldest first. */
export async function decisionSteps(decision) {
  const { items } = await get(`/decisions/${decision}/events`);
  const row = (step) =>
    el("li", el("details", el("summary", withCode(step.sentence), " ", levelBadge(step)), stored(step)));
  return story(items, row, "ol.steps", "routine step");
}

/** A sentence that opens to the stored event. `before` and `after` are further content of its line. */
export function eventDetails(event, { before, after } = {}) {
  const { decision } = event.payload;
  const summary = el("summary", before, withCode(event.sentence), " ", levelBadge(event), after);
  const steps = decision && may("GET /decisions") && Object.assign(el("div"), { drawsItself: true });
  // The API replays a decision to list its steps, so they are read only for a line that is opened.
  const ontoggle = () => {
    if (steps && !steps.hasChildNodes()) steps.append(live(() => decisionSteps(decision), { seconds: 3600 }));
  };
  return el("details", { ontoggle }, summary, el("div.opened", steps, related(event.payload), stored(event)));
}

function eventRow(event) {
  const { by } = event.payload;
  const line = { before: el("small", when(event.at)), after: by && el("span.soft", ` · by ${by}`) };
  return el("li", { key: event.id }, eventDetails(event, line));
}

/** Return a page with up to `ROWS` events that are not routine. A running guest adds a routine one every hour. */
async function readPage(path, query, cursor) {
  const notable = (events) => events.filter((event) => !event.routine);
  let page = await get(`${path}/events`, { ...query, limit: FIRST_READ, cursor });
  if (page.next_cursor && notable(page.items).length < ROWS) {
    const older = await get(`${path}/events`, { ...query, limit: SECOND_READ, cursor: page.next_cursor });
    page = { ...older, items: [...page.items, ...older.items] };
  }
  const firstOfNextPage = notable(page.items)[ROWS];
  if (!firstOfNextPage) return page;
  // The id of a stored event is also the cursor for the older ones.
  const items = page.items.slice(0, page.items.indexOf(firstOfNextPage));
  return { items, next_cursor: String(items.at(-1).id) };
}

export const eventList = (path, query = {}) =>
  pagedList({
    name: "events",
    seconds: 5,
    load: (cursor) => readPage(path, query, cursor),
    draw: (events) => story(events, eventRow, "ol.card.feed", "routine event"),
    none: "No events.",
  });
