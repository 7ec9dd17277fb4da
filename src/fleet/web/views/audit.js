// The audit log: who has changed or read what in the cluster.

import { Problem, get } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { TIME } from "../lib/types.js";
import { eventDetails } from "../ui/events.js";
import { filterBar, pagedList } from "../ui/list.js";
import { instanceLink, link, namespaceLink, nodeLink, pageHeader, table } from "../ui/widgets.js";

const PAGE = 25;
const READS_MAX = 5;
const CLUSTER_PAGES = new Map([
  ["config", ["Settings", "settings"]],
  ["images", ["Images", "images"]],
]);
const DATE = /^\d{4}-\d\d-\d\d(?<time>[T ]\d\d:\d\d(:\d\d)?)?$/;
const TYPES = "instance node namespace claim cluster snapshot key person group image network setting".split(" ");

/** The parameter for an age or a date. A date without a zone is in the browser's time, like the table. */
function bound(name, label, text) {
  if (!text) return {};
  const local = text.match(DATE);
  if (local) {
    const wholeDay = name === "since" ? "T00:00" : "T23:59:59.999";
    const moment = new Date(local.groups.time ? text.replace(" ", "T") : text + wholeDay);
    const exists = moment.getDate() === Number(text.slice(8, 10));
    if (!exists) throw new Problem(400, { detail: `${label}: ${text} is not a date` });
    return { [name]: moment.toISOString() };
  }
  if (/^\d{4}-/.test(text)) return { [name]: text };
  try {
    return { [`${name}_seconds`]: String(TIME.parse(text)) };
  } catch ({ message }) {
    throw new Problem(400, { detail: `${label}: ${message}, or a date such as 2027-01-03` });
  }
}

async function load(cursor, query) {
  const search = {
    by: query.by,
    object_type: query.type,
    object_id: query.object,
    message: query.events === "sign-ins" ? "sign*" : query.message,
    level: query.level,
    ...bound("since", "Newer than", query.since),
    ...bound("until", "Older than", query.until),
    acts: String(!query.events),
    sign_ins: String(Boolean(query.events)),
    newest_first: String(!query.order),
  };
  // The API examines a limited number of events for each page, so a rare one takes several.
  const events = [];
  let next = cursor;
  for (let read = 0; read < READS_MAX; read++) {
    const page = await get("/admin/events", { ...search, limit: PAGE - events.length, cursor: next });
    events.push(...page.items);
    next = page.next_cursor;
    if (!next || events.length === PAGE) break;
  }
  return { items: events, next_cursor: next };
}

/** An object without a timeline of its own, as its kind, its name and the view that shows it. */
function partOf({ object_type: type, object_id: id, message, payload }) {
  if (type === "namespace") return payload.key && ["key", `${id}/${payload.key}`, `namespaces/${id}`];
  if (type !== "cluster") return null;
  if (id === "config") return payload.key && ["setting", payload.key, "settings", { search: payload.key }];
  if (id === "images") return payload.image && ["image", payload.image, "images"];
  return message.startsWith("network ") && payload.name && ["network", payload.name, "networks"];
}

function subject(event) {
  const { object_type: type, object_id: id, instance_name: name } = event;
  const [kind, ...target] = partOf(event) || [];
  if (kind) return [el("span.soft", `${kind} `), link(...target)];
  if (type === "cluster") return CLUSTER_PAGES.has(id) ? link(...CLUSTER_PAGES.get(id)) : "Cluster";
  const links = {
    instance: () => instanceLink(id, name),
    node: () => nodeLink(id),
    namespace: () => namespaceLink(id),
  };
  return [el("span.soft", `${type} `), links[type]?.() ?? id.slice(0, 8)];
}

const auditTable = (events) =>
  table(events, (event) => event.id, {
    Event: (event) => eventDetails(event),
    Object: subject,
    By: ({ by }) => (by ? link(by, "audit", { by }) : el("span.soft", "fleet")),
    When: ({ at }) => el("time", { datetime: at }, new Date(at).toLocaleString()),
  });

const FILTERS = [
  { name: "by", label: "By", placeholder: "ann or system/ann" },
  { name: "type", label: "Type of object", choices: TYPES },
  { name: "object", label: "Object", placeholder: "name or uuid" },
  { name: "message", label: "Stored message", placeholder: "node *" },
  { name: "level", label: "Level", choices: ["info", "warning", "error"] },
  { name: "since", label: "Newer than", placeholder: "12h or 2027-01-03" },
  { name: "until", label: "Older than", placeholder: "7d or 2027-01-31" },
  { name: "events", label: "Events", unset: "with an author", choices: ["sign-ins", "all"] },
  { name: "order", label: "First", unset: "newest", choices: ["oldest"] },
];

export function auditView() {
  const list = pagedList({ seconds: 10, load, draw: auditTable, none: "No events found." });
  return [pageHeader("Audit log"), el("div.audit", filterBar(...FILTERS), list)];
}
