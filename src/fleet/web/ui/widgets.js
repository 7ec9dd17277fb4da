// Small parts that all views share.

import { may, session } from "../lib/api.js";
import { el, nodesOf, withCode } from "../lib/dom.js";
import { amount, counted, duration, pairTexts } from "../lib/format.js";
import { href } from "../lib/route.js";
import { refusalSentence } from "../sentences/decisions.js";

const TONES = {
  good: ["active", "running", "done", "placed", "free", "ready", "finished"],
  busy: ["creating", "deleting", "pending", "requested", "moving", "bound", "in use", "in progress", "returning"],
  warn: ["cordoned", "draining", "waiting", "warning", "expired", "blocked", "paused", "restore", "left out"],
  bad: ["error", "lost", "missing", "failed", "interrupted", "refused", "rebuild"],
};
const toneOf = (state) => Object.keys(TONES).find((tone) => TONES[tone].includes(state)) ?? "";

export const badge = (text, tone = toneOf(text)) => el(`span.badge.${tone}`, text);
export const notice = (tone, ...content) => el(`div.notice.${tone}`, withCode(content));
export const warningsOf = ({ warnings = [] }) => warnings.map((text) => notice("warn", refusalSentence(text)));
export const empty = (...content) => el("p.empty", content);
export const copyable = (text) => text && el("code.copy", text);
export const link = (text, path, query) => el("a", { href: href(path, query) }, text);
export const manualLink = (text, page) => el("a", { href: `/manual/${page}`, target: "_blank" }, text);
export const nodeLink = (name) => name && (may("GET /nodes/{name}") ? link(name, `nodes/${name}`) : name);
export const chips = (pairs, draw = String) => pairTexts(pairs).map((text) => el("span.chip", draw(text)));
export const button = (text, onclick, kind = "") =>
  el(`button.${kind}`, { type: "button", key: text, onclick }, withCode(text));

export const instanceLink = (uuid, name) => uuid && link(name || uuid.slice(0, 8), `instances/${uuid}`);
/** Two tenants may each have a `db`, so the admin sees whose it is, in the form that commands take. */
export const qualifiedName = ({ namespace, name }) =>
  session?.admin && namespace !== session.namespace ? `${namespace}/${name}` : name;
export const namespaceLink = (name) => (may("GET /auth/namespaces") ? link(name, `namespaces/${name}`) : name);

export function when(iso) {
  if (!iso) return null;
  const seconds = (Date.now() - Date.parse(iso)) / 1000;
  const text = seconds > -2 ? `${duration(seconds)} ago` : `in ${duration(-seconds)}`;
  return el("time", { datetime: iso, title: new Date(iso).toLocaleString() }, text);
}

export const pageHeader = (title, badges, actions) =>
  el("header.row.title", el("h1", title), badges, el("div.row.end", actions));

export const section = (title, content, aside) =>
  el("section", { key: title, "aria-label": title }, el("header.row", el("h2", title), el("div.end", aside)), content);

export const tile = (title, figure, note, bar) =>
  el("div.card", { key: title }, el("small", title), el("p.figure", figure), el("small", note), bar);

export const countTile = ({ label, unit, used, limit }) =>
  tile(`${label} in use`, amount(used, unit), `of ${amount(limit, unit)}`, meter(used, limit));

export const unusedFold = (summary, content) => el("details.unused", el("summary.soft", summary), content);

/** Fold away the tiles or bars of unused resources. `selector` is that of the element that holds them. */
export const unusedResources = (selector, parts) =>
  parts.length > 0 && unusedFold(`${counted(parts.length, "resource")} that no guest uses`, el(selector, parts));

export const jsonFold = (value) =>
  el("details", el("summary.soft", "Show as JSON"), el("pre.json", JSON.stringify(value, null, 2)));

/** A description list. Entries without content are left out. */
export function facts(entries) {
  const given = Object.entries(entries).filter(([, value]) => nodesOf(value).length);
  return el(
    "dl",
    given.map(([term, value]) => el("div", { key: term }, el("dt", term), el("dd", value))),
  );
}

/** `columns` maps each heading to a function that draws its cell, or to false. On a phone, rows become cards. */
export function table(items, keyOf, columns) {
  const shown = Object.entries(columns).filter(([, draw]) => draw);
  const cells = (item) => shown.map(([name, draw]) => el("td", { "data-label": name }, el("div", draw(item))));
  const head = el(
    "thead",
    el(
      "tr",
      shown.map(([name]) => el("th", { scope: "col", "data-column": name }, name)),
    ),
  );
  return el(
    "table.card",
    head,
    el(
      "tbody.feed",
      items.map((item) => el("tr", { key: keyOf(item) }, cells(item))),
    ),
  );
}

/** A bar of `used` against `limit`, with a tick at `measured`. */
export function meter(used, limit, measured) {
  const share = (value) => `${Math.min(100, (100 * value) / Math.max(limit, 1))}%`;
  const tone = used > limit ? "bad" : used > 0 && used >= 0.9 * limit ? "warn" : "";
  const tick = Number.isFinite(measured) && el("span.tick", { "--at": share(measured) });
  return el(`span.meter.${tone}`, { "--used": share(used), title: tick && "Bar: committed. Tick: measured." }, tick);
}

export function usage(label, resource, used, limit, measured) {
  const show = (value) => amount(value, resource, Math.max(limit, used));
  const bare = (value) => show(value).split(" ")[0];
  const figures = limit === null ? `${show(used)}, no limit` : `${bare(used)} of ${show(limit)}`;
  const note = el("small", figures, Number.isFinite(measured) && ` · measured ${bare(measured)}`);
  return el(
    "div.usage",
    { key: label },
    label && el("span", label),
    note,
    limit !== null && meter(used, limit, measured),
  );
}
