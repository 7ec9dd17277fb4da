// What the answer about an instance lacks: its latest load, its last snapshot and its broken rules.

import { get, may } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { amount, counted, percent } from "../lib/format.js";
import { refresh } from "../lib/live.js";
import { constraintSentences } from "../sentences/rules.js";
import { link, meter, when } from "./widgets.js";

const UUIDS_PER_REQUEST = 100; // the API's limit

/**
 * Return a function that adds to each instance, as `field`, its entry among those that `read(uuids)` returns. It never
 * waits, because `/top` queues behind the dry runs of others. The page is refreshed when the entries have arrived.
 */
function reader({ field, concerns, read, renewMs }) {
  const known = new Map(); // by uuid: `entry` and `dueAt`
  let isReading = false;
  async function renew(uuids) {
    isReading = true;
    let hasNews = false;
    for (let first = 0; first < uuids.length; first += UUIDS_PER_REQUEST) {
      const asked = uuids.slice(first, first + UUIDS_PER_REQUEST);
      const entries = await read(asked).catch(() => []); // The list itself reports an outage.
      const byUuid = new Map(entries.map((entry) => [entry.uuid, entry]));
      for (const uuid of asked) known.set(uuid, { entry: byUuid.get(uuid), dueAt: Date.now() + renewMs });
      hasNews ||= entries.length > 0;
    }
    isReading = false;
    if (hasNews) refresh();
  }
  const entryOf = (instance) => (concerns(instance) ? known.get(instance.uuid)?.entry : undefined);
  const isDue = (instance) => concerns(instance) && Date.now() >= (known.get(instance.uuid)?.dueAt ?? 0);
  return (instances) => {
    const due = instances.filter(isDue).map(({ uuid }) => uuid);
    if (due.length && !isReading) renew(due);
    return instances.map((instance) => ({ ...instance, [field]: entryOf(instance) }));
  };
}

/** Adds `use`, an entry of `GET /top`. */
export const useReader = () =>
  reader({
    field: "use",
    concerns: ({ state, external }) => state === "running" && !external,
    read: async (uuids) => (await get("/top", { uuid: uuids, limit: uuids.length })).busiest,
    renewMs: 30_000, // A node measures once a minute.
  });

/** Adds `saved`, an entry of `GET /snapshot-coverage`. */
export const snapshotReader = () =>
  reader({
    field: "saved",
    concerns: ({ state, external }) => state !== "deleted" && !external,
    read: async (uuids) => (await get("/snapshot-coverage", { uuid: uuids, limit: uuids.length })).items,
    renewMs: 10_000,
  });

/** For a single instance. Adds `broken`, whose `items` are its entries of `GET /rules/check`. */
export const brokenRuleReader = () =>
  reader({
    field: "broken",
    concerns: (instance) => may("GET /rules/check") && instance.node && constraintSentences(instance).length > 0,
    read: async ([uuid]) => [{ uuid, ...(await get("/rules/check", { instance: uuid })) }],
    renewMs: 5_000,
  });

/** Until its next start, a resized guest may still have its old size. */
const sizeNow = (instance) => ({ ...instance, ...instance.pending_resize?.current });

/** QEMU's own threads count too, so the measured use can exceed the size. */
export function cpuShare(instance) {
  const { cpus, use } = sizeNow(instance);
  return Number.isFinite(use?.cpu_use) ? Math.min(use.cpu_use / cpus, 1) : null;
}

export function cpuUse(instance) {
  const share = cpuShare(instance);
  const size = counted(sizeNow(instance).cpus, "vCPU");
  return share === null ? el("small", size) : [el("small", `${percent(share)} of ${size}`), meter(share, 1)];
}

/** The first figure of `memoryUse`: the use, or without a measurement the size. */
export function shownMemory(instance) {
  const { memory_mb: sizeMb, use } = sizeNow(instance);
  return Math.min(use?.memory_mb ?? sizeMb, sizeMb);
}

export function memoryUse(instance) {
  const { memory_mb: sizeMb, use } = sizeNow(instance);
  const size = amount(sizeMb, "memory_mb");
  if (!Number.isFinite(use?.memory_mb)) return el("small", size);
  // The host's figure includes QEMU's own memory and the guest's cache, so a full bar is no trouble.
  const usedMb = shownMemory(instance);
  const [used] = amount(usedMb, "memory_mb", sizeMb).split(" ");
  const title = `It takes ${amount(use.memory_mb, "memory_mb")} on its host, with the hypervisor's overhead.`;
  return [el("small", { title }, `${used} of ${size}`), el("span.meter", { "--used": `${(100 * usedMb) / sizeMb}%` })];
}

export function lastSnapshot({ saved }) {
  if (!saved || saved.coverage === "no_disk") return null;
  const { last_good: last, coverage } = saved;
  const age = last ? link(when(last.taken_at) ?? last.name, `snapshots/${last.uuid}`) : el("span.soft", "none");
  return [age, coverage === "overdue" && el("small.bad", "overdue")];
}
