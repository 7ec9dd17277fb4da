// Round ticks for the axes of a graph.

const STEP_FACTORS = [1, 2, 2.5, 5, 10];
const INTERVALS_MAX = 4;
const ZONE_STEP_MS = 300_000; // Every time zone differs from UTC by a multiple of this.

/** Return ticks from 0 up to the first round value that is at least `largest`, which must be positive. */
export function valueTicks(largest) {
  const smallestStep = largest / INTERVALS_MAX;
  const magnitude = 10 ** Math.floor(Math.log10(smallestStep));
  const rounded = (value) => Number(value.toPrecision(12)); // 3 × 0.1 is not 0.3 otherwise
  const step = STEP_FACTORS.map((factor) => rounded(factor * magnitude)).find((one) => one >= rounded(smallestStep));
  const intervals = Math.ceil(rounded(largest / step));
  return Array.from({ length: intervals + 1 }, (_, index) => rounded(index * step));
}

/** Return the times between two others at which the local clock shows a multiple of `minutes`. */
export function timeTicks(startMs, endMs, minutes) {
  const ticks = [];
  for (let ms = Math.ceil(startMs / ZONE_STEP_MS) * ZONE_STEP_MS; ms <= endMs; ms += ZONE_STEP_MS) {
    const time = new Date(ms);
    if ((60 * time.getHours() + time.getMinutes()) % minutes === 0) ticks.push(ms);
  }
  return ticks;
}

/** Split points into the runs that a line may connect. An unknown value or a left-out period ends a run. */
export function runsOf(points, field, periodMs) {
  const runs = [];
  let previousMs = -Infinity;
  for (const point of points) {
    if (point[field] === null) continue;
    if (point.ms - previousMs > periodMs) runs.push([]);
    runs.at(-1).push(point);
    previousMs = point.ms;
  }
  return runs;
}
