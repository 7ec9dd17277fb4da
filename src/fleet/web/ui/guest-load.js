// The latest CPU use of the guests in a list.

import { get } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { percent } from "../lib/format.js";
import { refresh } from "../lib/live.js";
import { meter } from "./widgets.js";

const RENEW_MS = 30_000; // A node measures once a minute.

/** Return a function that adds `cpu_use` to instances. It never waits: `/top` queues behind the dry runs of others. */
export function cpuUseReader() {
  let uses = new Map();
  let asked = "";
  let dueAt = 0;
  let isReading = false;
  async function read(uuids) {
    isReading = true;
    const { busiest } = await get("/top", { uuid: uuids, limit: uuids.length }).catch(() => ({ busiest: [] }));
    uses = new Map(busiest.map((guest) => [guest.uuid, guest.cpu_use]));
    asked = uuids.join();
    dueAt = Date.now() + RENEW_MS;
    isReading = false;
    if (uses.size) refresh();
  }
  return (instances) => {
    const uuids = instances.filter(({ state, external }) => state === "running" && !external).map(({ uuid }) => uuid);
    const isDue = uuids.join() !== asked || Date.now() >= dueAt;
    if (uuids.length && isDue && !isReading) read(uuids);
    return instances.map((instance) => ({ ...instance, cpu_use: uses.get(instance.uuid) }));
  };
}

export function cpuUseCell({ state, cpus, cpu_use: use }) {
  if (state !== "running" || !Number.isFinite(use)) return null;
  const share = Math.min(use / cpus, 1); // QEMU's own threads count too.
  return [el("small", percent(share)), meter(share, 1)];
}
