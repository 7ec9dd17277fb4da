// Parts of sentences.

import { RESOURCES, amount, resourceStyle } from "../lib/format.js";

const NAMES_SHOWN = 8;

/** A code such as `left_out`, as words. */
export const words = (code) => code.replaceAll("_", " ");

export const memory = (mib) => amount(mib, "memory_mb");
export const disk = (gib) => amount(gib, "disk_gb");

/** The names may be hidden from tenants. */
export function abridge(names, total = names.length) {
  const more = names.length && total > NAMES_SHOWN ? ` and ${total - NAMES_SHOWN} more` : "";
  return names.slice(0, NAMES_SHOWN).join(", ") + more;
}

export const listed = (parts) => new Intl.ListFormat("en-GB").format(parts.filter(Boolean));

export function resourceName(name) {
  if (name === "cpus") return RESOURCES.cpus;
  return RESOURCES[name]?.toLowerCase() ?? resourceStyle(name).label;
}
