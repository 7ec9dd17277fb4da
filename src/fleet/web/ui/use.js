// Use against limits. Claims, quotas and namespaces have the same names for these figures.

import { el } from "../lib/dom.js";
import { RESOURCES, amount, resourceStyle } from "../lib/format.js";
import { meter, tile, unusedResources, usage, when } from "./widgets.js";

const sizesOf = (row) =>
  Object.entries(RESOURCES).map(([unit, label]) => ({
    label,
    unit,
    used: row[`used_${unit}`],
    limit: row[`limit_${unit}`],
  }));

const resourcesOf = ({ limit_resources: limits, used_resources: held }) =>
  Object.entries(limits).map(([name, limit]) => ({
    ...resourceStyle(name),
    used: held[name],
    limit,
    isIdle: !held[name],
  }));

function resourceBars(row) {
  const bars = resourcesOf(row).map(({ label, unit, used, limit }) => usage(label, unit, used, limit));
  return bars.length > 0 && el("div.stack", bars);
}

/** A namespace has only the limits of its claim, and so its list must not say "no limit". */
export function useColumns(rows, { saysNoLimit = true } = {}) {
  const cell = (name) => (row) => {
    const used = row[`used_${name}`];
    const limit = row[`limit_${name}`];
    return limit !== null || saysNoLimit ? usage("", name, used, limit) : el("small", amount(used, name));
  };
  return {
    ...Object.fromEntries(Object.entries(RESOURCES).map(([name, label]) => [label, cell(name)])),
    Resources: rows.some((row) => resourcesOf(row).length > 0) && resourceBars,
  };
}

export const claimExpiry = ({ claim_expires_at: expiry }) => (expiry ? ["expires ", when(expiry)] : "never expires");

function quotaFigures(quota) {
  const instances = { label: "Instances", used: quota.used_instances, limit: quota.limit_instances };
  const limited = [...sizesOf(quota), instances, ...resourcesOf(quota)].filter(({ limit }) => limit !== null);
  return limited.map((figure) => ({ ...figure, isQuota: true }));
}

function useTile({ label, unit, used, limit, isQuota }) {
  const note = limit === null ? "no limit" : `of ${amount(limit, unit)}${isQuota ? " (quota)" : ""}`;
  return tile(`${label} in use`, amount(used, unit), note, limit !== null && meter(used, limit));
}

/** What a namespace uses. Where its claim and its quota both have a limit, a tile shows the one with less room. */
export function useTiles(namespace, quota) {
  const figures = [...sizesOf(namespace), ...resourcesOf(namespace), ...(quota ? quotaFigures(quota) : [])];
  const room = ({ used, limit }) => (limit ?? Infinity) - used;
  const tighter = (first, second) => (room(second) <= room(first) ? second : first);
  const shown = [...Map.groupBy(figures, ({ label }) => label).values()].map((both) => both.reduce(tighter));
  const { idle = [], others } = Object.groupBy(shown, ({ isIdle }) => (isIdle ? "idle" : "others"));
  const claim = namespace.claim_enforcement && tile("Claim", namespace.claim_enforcement, claimExpiry(namespace));
  return [el("div.tiles", others.map(useTile), claim), unusedResources("div.tiles", idle.map(useTile))];
}
