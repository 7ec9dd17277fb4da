// The graphs of an instance and of a node.

import { get } from "../lib/api.js";
import { fileSize } from "../lib/format.js";
import { asProblem, historySection } from "./history.js";

const KIB = 1024;
const MIB = 1024 ** 2;
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

const decimal = (value, digits) => value.toLocaleString("en", { maximumFractionDigits: digits });

// A unit shows a value, and chooses the `name` and the `size` of the unit of an axis that must reach `largest`.
const plainUnit = (name) => ({
  show: (value) => decimal(value, value < 10 ? 2 : 1),
  scaleFor: () => ({ name, size: 1 }),
});
const byteUnit = (bytes, suffix = "") => ({
  show: (value) => fileSize(value * bytes) + suffix,
  scaleFor(largest) {
    const power = BYTE_UNITS.findLastIndex((_, index) => largest * bytes >= KIB ** index);
    return { name: BYTE_UNITS[power] + suffix, size: KIB ** power / bytes };
  },
});
const shareUnit = (name) => ({
  show: (value) => `${decimal(100 * value, 1)}\u00a0%`,
  scaleFor: () => ({ name, size: 0.01 }),
});
const MEMORY = byteUnit(MIB);
const RATE = byteUnit(1, "/s");

// The least heights keep the noise of an idle machine from looking like load.
const guestSubjects = (instance) => [
  {
    title: "CPU",
    unit: plainUnit("vCPUs"),
    atLeast: instance.cpus,
    sizeLabel: "Size",
    lines: { cpu_use: "In use", cpu_wait: "Waiting" },
  },
  {
    title: "Memory",
    unit: MEMORY,
    atLeast: instance.memory_mb,
    sizeLabel: "Guest's size",
    lines: { memory_mb: "Guest plus hypervisor overhead" },
  },
  {
    title: "Disk",
    unit: RATE,
    atLeast: 100 * KIB,
    lines: { disk_read_bytes_per_second: "Read", disk_write_bytes_per_second: "Written" },
  },
  {
    title: "Network",
    unit: RATE,
    atLeast: 10 * KIB,
    hint: "A network of the kind “user”, as in the trial, has no counters.",
    lines: { network_in_bytes_per_second: "Received", network_out_bytes_per_second: "Sent" },
  },
];

function nodeSubjects(points) {
  const latest = (field) => points.findLast((point) => point[field] > 0)?.[field];
  const capacity = latest("cpu_capacity");
  const memory = latest("memory_mb");
  return [
    {
      title: "CPU",
      unit: plainUnit("threads"),
      atLeast: capacity ?? 1,
      sizeLabel: capacity && "Capacity",
      lines: { cpu_busy: "Busy", guests_cpu_wait: "Guests waiting", guests_cpu_use: "Used by guests" },
    },
    {
      title: "Memory",
      unit: MEMORY,
      atLeast: memory ?? 1,
      sizeLabel: memory && "Physical",
      lines: { memory_used_mb: "In use" },
    },
    {
      title: "Pressure",
      unit: shareUnit("% of time stalled"),
      atLeast: 0.2,
      lines: { pressure_cpu: "CPU", pressure_memory: "Memory", pressure_io: "I/O" },
    },
    { title: "Swap", unit: RATE, atLeast: MIB, lines: { swap_in_bytes_per_second: "Swapped in" } },
  ];
}

const LEDGER_SUBJECTS = [
  { title: "Load average", unit: plainUnit("per thread"), atLeast: 1, lines: { cpu: "Load average per thread" } },
  { title: "Memory", unit: shareUnit("%"), atLeast: 1, lines: { memory: "In use" } },
];

export function instanceLoad(instance) {
  const { uuid, node, state, cpus, memory_mb: memory } = instance;
  const withSubjects = (answer) => ({ ...answer, subjects: guestSubjects(instance) });
  const isStarted = ["creating", "running"].includes(state);
  return historySection("Load", {
    key: [node, state, cpus, memory].join(),
    read: () => get(`/instances/${uuid}/load`).then(withSubjects, asProblem),
    none: isStarted
      ? "No figures yet. They begin one or two minutes after a start."
      : "No figures in this period. Only a running guest has them.",
  });
}

async function nodeHistory(name) {
  const withSubjects = (answer) => ({ ...answer, subjects: nodeSubjects([...answer.ten_minutes, ...answer.minutes]) });
  const own = await get(`/nodes/${name}/load-history`).then(withSubjects, asProblem);
  if (own.ten_minutes.length) return own;
  // The ledger has less detail, but it still shows what led up to the loss of a node.
  const { points } = await get(`/nodes/${name}/load`);
  if (!points.length) return own;
  const problem = own.problem && `${own.problem} The ledger keeps only these ten-minute means.`;
  return { problem, subjects: LEDGER_SUBJECTS, ten_minutes: points, sample_age_seconds: own.sample_age_seconds };
}

export const nodeLoad = ({ name, state }) =>
  historySection("Load", { key: state, read: () => nodeHistory(name), none: "No figures in this period." });
