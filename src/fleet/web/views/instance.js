// One instance: its state and actions, and below them its tabs.

import { instanceActions } from "../actions/instance.js";
import { placementButton } from "../actions/update.js";
import { get, may } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { sentence } from "../lib/format.js";
import { live } from "../lib/live.js";
import { networkNamer } from "../lib/network-names.js";
import { inConsoleWords, inPlainWords } from "../sentences/decisions.js";
import { brokenSentence, constraintSentences } from "../sentences/rules.js";
import { placementCard } from "../ui/decision.js";
import { eventList } from "../ui/events.js";
import { brokenRuleReader, snapshotReader, useReader } from "../ui/guest-figures.js";
import { instanceLoad } from "../ui/load.js";
import { operationTable } from "../ui/operation.js";
import { serialConsole } from "../ui/serial.js";
import { stateBadges, stateNotice } from "../ui/state.js";
import { chosenTab, tabBar } from "../ui/tabs.js";
import {
  badge,
  instanceLink,
  jsonFold,
  link,
  notice,
  pageHeader,
  qualifiedName,
  section,
  when,
} from "../ui/widgets.js";
import { instanceDisks } from "./disks.js";
import { instanceDrives } from "./drives.js";
import { instanceDetails } from "./instance-details.js";
import { instanceSummary } from "./instance-summary.js";
import { screenSection } from "./screen.js";
import { instanceSnapshots } from "./snapshots.js";

const OPERATIONS_SHOWN = 3;

const linkToAll = (list, { uuid }) => link(`All ${list}`, list, { instance: uuid });

function rules(instance) {
  const { node, placement, placement_rules: placementRules, affinity } = instance;
  const broken = (instance.broken?.items ?? []).map(brokenSentence);
  const item = (text) => el("li", text, broken.includes(text) && [" ", badge("broken", "bad")]);
  const sentences = constraintSentences(instance).map(item);
  if (!sentences.length) return el("p.soft", "No rules. It can run on any node that has room.");
  const isAwayFromPin = placement.node && node && placement.node !== node;
  return [
    el("ul.sentences", sentences),
    isAwayFromPin && el("p.warn", `Its pin does not hold: it is on ${node}.`),
    jsonFold({ placement, placement_rules: placementRules, affinity }),
  ];
}

/** Return a function that draws it for each tab that this instance has. */
function tabsOf(instance, operations, { withFigures, nameOfNetwork }) {
  const { uuid, node, state, external, origin } = instance;
  const hasGuest = !external && state !== "deleted";
  const hasConsole = hasGuest && node && may("GET /instances/{uuid}/console");
  const tabs = {
    Summary: () => instanceSummary(withFigures(instance), operations, { hasConsole, nameOfNetwork }),
    Console: hasConsole && (() => [screenSection(uuid), section("Serial console", serialConsole(uuid))]),
    Load: hasGuest && node && (() => instanceLoad(instance)),
    Disks: hasGuest && origin !== "adopted" && (() => [instanceDisks(instance), instanceDrives(instance)]),
    Snapshots: !external && (() => instanceSnapshots(instance)),
    Placement: () => [
      section("Rules", el("div.card", rules(instance)), placementButton(instance)),
      may("GET /decisions") && section("Decision", placementCard(instance), linkToAll("decisions", instance)),
    ],
    Events: () => [
      operations.length > 0 && section("Operations", operationTable(operations), linkToAll("operations", instance)),
      section("Events", eventList(`/instances/${uuid}`, { stages: "false" })),
    ],
    Details: () => instanceDetails(instance, nameOfNetwork),
  };
  return Object.fromEntries(Object.entries(tabs).filter(([, draw]) => draw));
}

function panels(tabs) {
  const chosen = chosenTab(Object.keys(tabs));
  // An open screen or terminal stays connected while the user changes a CD-ROM on another tab.
  const isConnected = Boolean(document.querySelector("main iframe"));
  return Object.entries(tabs)
    .filter(([title]) => title === chosen || (title === "Console" && isConnected))
    .map(([title, draw]) => el("div.panel", { key: title, inert: title !== chosen }, draw()));
}

function brokenRulesNotice({ node, broken }) {
  const neighbour = ({ uuid, name }) => [" ", el("span.chip", instanceLink(uuid, name))];
  const line = (item) => el("p", brokenSentence(item), item.neighbours.map(neighbour));
  return broken?.total > 0 && notice("warn", el("b", `These rules do not hold on ${node}:`), broken.items.map(line));
}

function waitingNotice({ deadline_at: deadline, reason }) {
  return notice("busy", "It waits for capacity and gives up ", when(deadline), ". ", sentence(inPlainWords(reason)));
}

export function instanceView(id) {
  const withUse = useReader();
  const withSnapshots = snapshotReader();
  const withFigures = (instance) => withSnapshots(withUse([instance]))[0];
  const withBrokenRules = brokenRuleReader();
  const namer = networkNamer();
  return live(async () => {
    const [answer, operations, nameOfNetwork] = await Promise.all([
      get(`/instances/${id}`),
      get("/operations", { instance: id, limit: OPERATIONS_SHOWN }),
      namer,
    ]);
    const [instance] = withBrokenRules([answer]);
    id = instance.uuid; // The address may hold a name, which another instance can take later.
    const badges = [
      stateBadges(instance),
      instance.external && badge("external"),
      instance.protected && badge(`protected by the ${instance.protected_by}`),
    ];
    const tabs = tabsOf(instance, operations.items, { withFigures, nameOfNetwork });
    return [
      pageHeader(qualifiedName(instance), badges, instanceActions(instance)),
      stateNotice(instance),
      instance.error && notice("bad", sentence(inConsoleWords(instance.error))),
      brokenRulesNotice(instance),
      instance.waiting && waitingNotice(instance.waiting),
      tabBar(Object.keys(tabs)),
      panels(tabs),
    ];
  });
}
