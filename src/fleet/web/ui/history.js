// Graphs that share a period and a cursor, and that are read again when their node has taken its next sample.

import { Problem } from "../lib/api.js";
import { el, patch } from "../lib/dom.js";
import { sentence } from "../lib/format.js";
import { live } from "../lib/live.js";
import { route, setQuery } from "../lib/route.js";
import { graph } from "./graph.js";
import { empty, notice, section } from "./widgets.js";

const PERIODS = {
  hour: { label: "Last hour", list: "minutes", lengthMs: 3_600_000, tickMinutes: 10 },
  day: { label: "Last day", list: "ten_minutes", lengthMs: 86_400_000, tickMinutes: 240 },
};
const POINT_MS = { minutes: 60_000, ten_minutes: 600_000 };
const SAMPLE_SECONDS = 60;
const DELIVERY_SECONDS = 3; // from a node's sample to the ledger
const LATE_SECONDS = 15;
const PAUSE_SECONDS_MIN = 5;
const RETRY_SECONDS = 20;

const chosenPeriod = () => (route().query.period === "day" ? "day" : "hour");

function periodChoice() {
  const option = ([period, { label }]) => {
    const onclick = () => setQuery({ ...route().query, period }, history.state);
    return el("button", { type: "button", onclick, "aria-pressed": String(period === chosenPeriod()) }, label);
  };
  return el("div.periods", { role: "group", "aria-label": "Period" }, Object.entries(PERIODS).map(option));
}

/** Return the time until the next sample is in. One that is long overdue has no time that could be expected. */
export function secondsUntilNews(sampleAgeSeconds) {
  const seconds = SAMPLE_SECONDS + DELIVERY_SECONDS - (sampleAgeSeconds ?? Infinity);
  return seconds < -LATE_SECONDS ? SAMPLE_SECONDS : Math.max(seconds, PAUSE_SECONDS_MIN);
}

function frameOf(answer) {
  const period = PERIODS[chosenPeriod()];
  const list = answer[period.list] ? period.list : "ten_minutes";
  const all = answer[list].map((point) => ({ ...point, ms: Date.parse(point.at) }));
  const endMs = Math.max(Date.now(), all.at(-1)?.ms ?? 0); // The browser's clock may lag.
  const startMs = endMs - period.lengthMs;
  const points = all.filter(({ ms }) => ms >= startMs);
  return { points, startMs, endMs, periodMs: POINT_MS[list], tickMinutes: period.tickMinutes };
}

/** Return an element and a function that gives it new graphs. In between, it redraws itself for the cursor. */
function graphBoard() {
  const element = el("div.graphs");
  element.drawsItself = true;
  let subjects = [];
  let frame = null;
  let pointedMs = null;

  const pointed = () => frame.points.find(({ ms }) => ms === pointedMs);
  const selected = () => pointed() ?? frame.points.at(-1);
  function draw() {
    const shown = { ...frame, selected: selected(), isPointed: Boolean(pointed()) };
    patch(
      element,
      subjects.map((subject) => graph(subject, shown, cursor)),
    );
  }
  function select(ms) {
    if (ms === pointedMs) return;
    pointedMs = ms;
    draw();
  }
  const cursor = {
    pointAt(fraction) {
      const wantedMs = frame.startMs + fraction * (frame.endMs - frame.startMs);
      const distance = ({ ms }) => Math.abs(ms - wantedMs);
      select(frame.points.reduce((nearest, point) => (distance(point) < distance(nearest) ? point : nearest)).ms);
    },
    step(count) {
      const index = frame.points.indexOf(selected()) + count;
      select(frame.points[Math.max(0, Math.min(index, frame.points.length - 1))].ms);
    },
    release: () => select(null),
  };
  function show(newSubjects, newFrame) {
    subjects = newSubjects;
    frame = newFrame;
    draw();
  }
  return { element, show };
}

/** Turn a refusal into a value. An outage of the API stays an error, so that the old graphs are dimmed. */
export function asProblem(error) {
  if (!(error instanceof Problem) || error.isOutage) throw error;
  const problem = sentence(error.message).replace(/^the /, "The ");
  return { problem, subjects: [], ten_minutes: [] };
}

/**
 * `read` returns a history of the API with the `subjects` of its graphs, and perhaps a `problem` to show above them.
 * `none` stands in for a period without points. A new `key` reads again at once.
 */
export function historySection(title, { read, none, key }) {
  const board = graphBoard();
  let answer = null;
  let dueAt = 0;
  async function content() {
    // Each action and each choice of a period refreshes all regions, but the node has nothing new then.
    if (Date.now() >= dueAt) {
      answer = await read();
      dueAt = Date.now() + 1000 * (answer.problem ? RETRY_SECONDS : secondsUntilNews(answer.sample_age_seconds));
    }
    region.seconds = (dueAt - Date.now()) / 1000;
    const frame = frameOf(answer);
    const problem = answer.problem && notice("warn", answer.problem);
    if (!frame.points.length) return problem || empty(none);
    board.show(answer.subjects, frame);
    return [problem, board.element];
  }
  const region = live(content, { key });
  return section(title, region, periodChoice());
}
