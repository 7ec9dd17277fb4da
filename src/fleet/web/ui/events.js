// The events of an instance, a node or a namespace, newest first.

import { get } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { live } from "../lib/live.js";
import { pagedList } from "./list.js";
import { badge, facts, link, when } from "./widgets.js";

function fieldsOf({ at, payload }) {
  const text = (value) => (typeof value === "string" ? value : JSON.stringify(value));
  return facts(Object.fromEntries(Object.entries({ at, ...payload }).map(([name, value]) => [name, text(value)])));
}

const levelBadge = ({ level }) => level !== "info" && badge(level);

async function stagesOf(decision) {
  const { items } = await get(`/decisions/${decision}/events`);
  const row = (stage) => el("li", el("details", el("summary", stage.message, " ", levelBadge(stage)), fieldsOf(stage)));
  return [el("p", link("The decision", `decisions/${decision}`), " had these steps:"), el("ol", items.map(row))];
}

function eventRow(event) {
  const { decision, node, key, disk, pool } = event.payload;
  const subject = decision ? node : (key ?? disk ?? pool);
  const title = [event.message, subject && el("span.soft", ` · ${subject}`)];
  const summary = el("summary", el("small", when(event.at)), title, " ", levelBadge(event));
  const stages = decision && Object.assign(el("div.stages"), { drawsItself: true });
  // The API replays a decision to list its stages, so they are read only for a line that is opened.
  const ontoggle = () => {
    if (stages && !stages.hasChildNodes()) stages.append(live(() => stagesOf(decision), { seconds: 3600 }));
  };
  return el("li", { key: event.id }, el("details", { ontoggle }, summary, stages, fieldsOf(event)));
}

export const eventList = (path, query = {}) =>
  pagedList({
    name: "events",
    seconds: 5,
    load: (cursor) => get(`${path}/events`, { ...query, limit: 12, cursor }),
    draw: (events) => el("ol.card.feed", events.map(eventRow)),
    none: "No events.",
  });
