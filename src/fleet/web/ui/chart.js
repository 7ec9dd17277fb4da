// The small chart of a node's card: its load average and memory use over the last day.

import { get } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { percent } from "../lib/format.js";

const DAY_SECONDS = 86400;
const GAP_SECONDS = 900; // A longer time without a sample breaks the line.
const FRESH_MS = 60_000;

const decimal = (value) => value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 2 : 1 });

/** Return a function that adds `load` to each node of a page. It makes one request a minute. */
export function loadReader() {
  let byNode = new Map();
  let readAt = 0;
  return async (nodes) => {
    const names = nodes.map((node) => node.name);
    const isFresh = Date.now() - readAt < FRESH_MS && names.every((name) => byNode.has(name));
    if (names.length && !isFresh) {
      const { items } = await get("/admin/load", { node: names, seconds: DAY_SECONDS });
      byNode = new Map(items.map(({ node, points }) => [node, points]));
      readAt = Date.now();
    }
    return nodes.map((node) => ({ ...node, load: byNode.get(node.name) ?? [] }));
  };
}

function line(points, series, top) {
  let previous = -Infinity;
  const steps = points.map((point) => {
    const seconds = DAY_SECONDS - (Date.now() - Date.parse(point.at)) / 1000;
    const x = Math.max(0, Math.min(100, (100 * seconds) / DAY_SECONDS));
    const position = `${x.toFixed(2)} ${(100 - (100 * point[series]) / top).toFixed(1)}`;
    const step = seconds - previous > GAP_SECONDS ? `M${position}h-0.3` : `L${position}`;
    previous = seconds;
    return step;
  });
  return el(`path.${series}`, { d: steps.join("") });
}

export function loadChart(points) {
  // A load average counts waiting tasks too. It is no share and has no upper end, so it has a scale of its own.
  const loadTop = Math.ceil(Math.max(1, ...points.map((point) => point.cpu)));
  const scales = {
    cpu: { label: "Load/thread", show: decimal, top: loadTop },
    memory: { label: "Memory", show: percent, top: 1 },
  };
  const lines = [];
  const legend = [];
  for (const [series, { label, show, top }] of Object.entries(scales)) {
    const known = points.filter((point) => point[series] !== null);
    if (!known.length) continue;
    lines.push(line(known, series, top));
    legend.push(el("small", el(`i.swatch.${series}`), `${label} ${show(known.at(-1)[series])}`));
  }
  const frame = { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": "Load, last day" };
  return el(
    "figure.chart",
    el("svg", frame, el("path.gridlines", { d: "M0 100H100" }), lines),
    el("figcaption.row", legend.length ? legend : el("small", "No load recorded"), el("small.end", "24 h")),
  );
}
