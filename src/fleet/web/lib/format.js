// Values as text for people.

const UNITS = { memory_mb: [" MiB", " GiB", " TiB"], disk_gb: [" GiB", " TiB", " PiB"] };
export const RESOURCES = { cpus: "vCPUs", memory_mb: "Memory", disk_gb: "Disk" };

/** Format an amount in the unit that suits `largest`. */
export function amount(value, resource, largest = value) {
  if (value === null || value === undefined) return "unknown";
  const units = UNITS[resource] ?? [""];
  const firstStep = resource === "memory_mb" ? 1024 : 10 * 1024;
  const power = units.findLastIndex((_, index) => largest >= [0, firstStep, 10 * 1024 ** 2][index]);
  return (value / 1024 ** power).toLocaleString("en", { maximumFractionDigits: 1 }) + units[power];
}

export function fileSize(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = units.findLastIndex((_, index) => index === 0 || bytes >= 1024 ** index);
  return `${(bytes / 1024 ** power).toLocaleString("en", { maximumFractionDigits: 1 })}\u00a0${units[power]}`;
}

export function duration(seconds) {
  if (seconds < 60) return `${Math.max(0, Math.round(seconds))} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} d`;
}

export const counted = (count, noun) => `${count} ${noun}${count === 1 ? "" : "s"}`;
export const percent = (fraction) => `${Math.round(100 * fraction)} %`;
export const heading = (name) => name[0].toUpperCase() + name.slice(1).replaceAll("_", " ");
export const pairTexts = (pairs) => Object.entries(pairs).map(([key, value]) => (value ? `${key}=${value}` : key));

/** End a message of the service with a full stop. It keeps its case, because it may start with a name. */
export const sentence = (text) => text.replace(/[^.!?]$/, "$&.");

export function size({ cpus, memory_mb: memory, disk_gb: disk = 0, gpus, custom_resources: custom = {} }) {
  const parts = [counted(cpus, "vCPU"), amount(memory, "memory_mb"), `${amount(disk, "disk_gb")} disk`];
  if (gpus) parts.push(counted(gpus, "GPU"));
  parts.push(...Object.entries(custom).map(([name, count]) => `${count} ${name}`));
  return parts.map((part) => part.replaceAll(" ", "\u00a0")).join(" · ");
}
