// One graph: lines over time, with two axes and a legend that gives the values of the selected point.

import { runsOf, timeTicks, valueTicks } from "../lib/axes.js";
import { el } from "../lib/dom.js";

const CLOCK = new Intl.DateTimeFormat("en", { hour: "2-digit", minute: "2-digit", hourCycle: "h23" });
const KEY_STEPS = {
  ArrowLeft: -1,
  ArrowDown: -1,
  ArrowRight: 1,
  ArrowUp: 1,
  PageDown: -10,
  PageUp: 10,
  Home: -Infinity,
  End: Infinity,
};

const timeOf = (ms) => `${new Date(ms).getDate() === new Date().getDate() ? "" : "yesterday "}${CLOCK.format(ms)}`;

/** These handlers outlive each redraw, so they know only the cursor and nothing of the points. */
function controls(cursor) {
  function follow(event) {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    cursor.pointAt((event.clientX - left) / width);
  }
  return {
    onpointerdown: follow,
    onpointermove: follow,
    onpointerleave(event) {
      if (event.pointerType !== "touch") cursor.release(); // A finger has to leave before one can read.
    },
    onblur: cursor.release,
    onkeydown(event) {
      if (!(event.key in KEY_STEPS) || event.altKey) return;
      event.preventDefault();
      cursor.step(KEY_STEPS[event.key]);
    },
  };
}

/**
 * `subject` has a `title`, a `unit`, the least height `atLeast`, and `lines`, which maps fields to their labels.
 * With a `sizeLabel`, the legend also gives `atLeast`. A `hint` may say why nothing was measured.
 * `frame` has `points`, `startMs`, `endMs`, `periodMs`, `tickMinutes`, the `selected` point, and `isPointed`.
 */
export function graph({ title, unit, atLeast, lines, sizeLabel, hint }, frame, cursor) {
  const { points, startMs, endMs, periodMs, selected } = frame;
  const series = Object.entries(lines)
    .map(([field, label], index) => ({ field, label, style: `line-${index}`, runs: runsOf(points, field, periodMs) }))
    .filter(({ runs }) => runs.length);
  if (!series.length) {
    const caption = el("figcaption", el("h3", title));
    return el("figure.card.graph", { key: title }, caption, el("p.unmeasured", "Not measured in this period. ", hint));
  }

  const largest = Math.max(atLeast, ...series.flatMap(({ field, runs }) => runs.flat().map((point) => point[field])));
  const { name: unitName, size: unitSize } = unit.scaleFor(largest);
  const values = valueTicks(largest / unitSize);
  const times = timeTicks(startMs, endMs, frame.tickMinutes);
  const x = (ms) => ((100 * (ms - startMs)) / (endMs - startMs)).toFixed(2);
  const y = (value) => (100 - (100 * value) / unitSize / values.at(-1)).toFixed(2);
  const reading = (field) => (selected[field] === null ? "unknown" : unit.show(selected[field]));

  function paths({ field, style, runs }) {
    const position = (point) => `${x(point.ms)} ${y(point[field])}`;
    const dots = runs.filter((run) => run.length === 1).flat();
    if (selected[field] !== null) dots.push(selected);
    return [
      el(`path.${style}`, { key: field, d: runs.map((run) => `M${run.map(position).join("L")}`).join("") }),
      el(`path.dots.${style}`, { key: `${field} dots`, d: dots.map((point) => `M${position(point)}h0`).join("") }),
    ];
  }

  const gridlines = [
    ...values.map((value) => `M0 ${y(value * unitSize)}H100`),
    ...times.map((ms) => `M${x(ms)} 0V100`),
  ];
  const picture = el(
    "svg",
    { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" },
    el("path.gridlines", { d: gridlines.join("") }),
    el("path.cursor", { d: frame.isPointed && `M${x(selected.ms)} 0V100` }),
    series.map(paths),
  );
  // As a slider over the points, it gives a screen reader the values that the legend shows.
  const slider = {
    role: "slider",
    tabindex: 0,
    "aria-label": `${title} over time`,
    "aria-valuemin": 0,
    "aria-valuemax": points.length - 1,
    "aria-valuenow": points.indexOf(selected),
    "aria-valuetext": [timeOf(selected.ms), ...series.map(({ field, label }) => `${label} ${reading(field)}`)].join(
      ", ",
    ),
  };
  const valueLabels = values.toReversed().map((value) => el("small", value.toLocaleString("en")));
  const timeLabels = times.map((ms) => el("small", { "--at": `${x(ms)}%` }, CLOCK.format(ms)));
  const legend = series.map(({ field, label, style }) =>
    el("small", { key: field }, el(`i.swatch.${style}`), `${label} `, el("b", reading(field))),
  );
  return el(
    "figure.card.graph",
    { key: title },
    el("figcaption.row", el("h3", title), el("small", unitName), el("small.end", `at ${timeOf(selected.ms)}`)),
    el("div.value-axis", { "aria-hidden": "true" }, valueLabels),
    el("div.plot", { ...slider, ...controls(cursor) }, picture),
    el("div.time-axis", { "aria-hidden": "true" }, timeLabels),
    el("p.legend.row", legend, sizeLabel && el("small.end", `${sizeLabel} ${unit.show(atLeast)}`)),
  );
}
