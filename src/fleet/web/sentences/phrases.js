// Parts of sentences. An event may lack any field, because it is old or because the nodes are hidden from its reader,
// so each part is empty without its value.

import { RESOURCES, amount, counted, duration, pairTexts, resourceStyle } from "../lib/format.js";

const NAMES_SHOWN = 8;
const isMissing = (value) => value === undefined || value === null || value === "";

/** Return a function that puts its value, as `show` writes it, between two texts. */
export function phrase(before, show = String, after = "") {
  return (value) => (isMissing(value) ? "" : `${before}${show(value)}${after}`);
}

/** A code such as `left_out`, as words. */
export const words = (code) => code.replaceAll("_", " ");

export const memory = (mib) => amount(mib, "memory_mb");
export const disk = (gib) => amount(gib, "disk_gb");

export const named = phrase(" ");
export const on = phrase(" on ");
export const from = phrase(" from ");
export const to = phrase(" to ");
export const because = phrase(": ");
export const after = phrase(" after ", duration);

/** The names may be hidden from tenants. */
export function abridge(names, total = names.length) {
  const more = names.length && total > NAMES_SHOWN ? ` and ${total - NAMES_SHOWN} more` : "";
  return names.slice(0, NAMES_SHOWN).join(", ") + more;
}

export const listed = (parts) => new Intl.ListFormat("en-GB").format(parts.filter(Boolean));

/** Such as "2 vCPUs, 4 GiB of memory and 10 GiB of disk". `prefix` selects other keys, such as `limit_cpus`. */
export function sizeOf(fields = {}, prefix = "") {
  return listed([
    phrase("", (cpus) => counted(cpus, "vCPU"))(fields[`${prefix}cpus`]),
    phrase("", memory, " of memory")(fields[`${prefix}memory_mb`]),
    phrase("", disk, " of disk")(fields[`${prefix}disk_gb`] || null),
  ]);
}

export function resourceName(name) {
  if (name === "cpus") return RESOURCES.cpus;
  return RESOURCES[name]?.toLowerCase() ?? resourceStyle(name).label;
}

/** The resources of a guard's figures that do not suffice. */
export function lacking(dimensions) {
  const exceeded = Array.isArray(dimensions) ? dimensions.filter((figure) => figure.exceeded) : [];
  return listed(exceeded.map(({ dimension }) => (dimension === "demand" ? "idle CPU time" : resourceName(dimension))));
}

function valueText(value) {
  if (isMissing(value)) return "none";
  if (typeof value !== "object") return String(value);
  const isFlat = Object.values(value).every((item) => typeof item !== "object");
  if (!isFlat) return JSON.stringify(value);
  return (Array.isArray(value) ? value : pairTexts(value)).join(", ") || "none";
}

/** Such as "region from north to south; labels from none to rack=a". */
export function changes(before = {}, now = {}) {
  const change = (name) => `${words(name)} from ${valueText(before[name])} to ${valueText(now[name])}`;
  return Object.keys({ ...before, ...now })
    .map(change)
    .join("; ");
}
