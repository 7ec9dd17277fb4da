// One instance: first how to reach it, then its load, details, disks and history.

import { instanceActions } from "../actions/instance.js";
import { rateLines } from "../actions/rates.js";
import { hardwareLines } from "../actions/virtual-hardware.js";
import { settingsOf } from "../lib/addresses.js";
import { get, may } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { cpuList, duration, pairTexts, sentence, size } from "../lib/format.js";
import { live } from "../lib/live.js";
import { TIME } from "../lib/types.js";
import { inPlainWords } from "../sentences/decisions.js";
import { accessCard } from "../ui/access.js";
import { placementCard } from "../ui/decision.js";
import { eventList } from "../ui/events.js";
import { instanceLoad } from "../ui/load.js";
import { operationTable } from "../ui/operation.js";
import { serialConsole } from "../ui/serial.js";
import { stateBadges, stateNotice } from "../ui/state.js";
import {
  badge,
  copyable,
  facts,
  link,
  namespaceLink,
  nodeLink,
  notice,
  pageHeader,
  section,
  when,
} from "../ui/widgets.js";
import { instanceDisks } from "./disks.js";
import { instanceDrives } from "./drives.js";
import { tagLinks } from "./instances.js";
import { screenSection } from "./screen.js";
import { instanceSnapshots } from "./snapshots.js";

const lines = (texts) => texts.map((text) => el("p", copyable(text)));
const asCode = (value) => el("p", el("code", JSON.stringify(value)));

function fixedAddresses([network, fixed]) {
  const settings = settingsOf(fixed).map(([key, value]) => el("p", `${key} `, copyable(value)));
  return [el("p", el("b", network)), settings];
}

const networkInterface = ({ network, addresses, floating, filtered, gateways, dns }) => [
  el("p", el("b", network), filtered ? ", filtered" : ", unfiltered"),
  addresses.map((address) => el("p", copyable(address))),
  floating.map((address) => el("p", "floating ", copyable(address))),
  gateways.map((address) => el("p", `gateway ${address}`)),
  dns.map((address) => el("p", `DNS ${address}`)),
];

const schedule = ({ snapshot_every_seconds: seconds, snapshot_keep: keep, snapshot_policy: use }) =>
  seconds > 0 ? `every ${TIME.show(seconds)}, keeping ${keep}` : use === "off" && "left out of the policy";

const pin = ({ node, placement }) =>
  placement.node && node && placement.node !== node ? `${placement.node} (does not hold)` : placement.node;

const heldHardware = ({ cell, cores, devices }) => ({
  "NUMA cell": cell,
  "Host CPUs": cpuList(cores.flat()),
  Devices: devices.map(({ name, address }) => el("p", `${name} at `, copyable(address))),
});

const details = (instance) =>
  facts({
    UUID: copyable(instance.uuid),
    Namespace: namespaceLink(instance.namespace),
    Node: nodeLink(instance.node),
    Size: size({ ...instance, ...instance.pending_resize?.current }),
    "After next start": instance.pending_resize && size({ ...instance, ...instance.pending_resize.target }),
    Sleeps: instance.sleep_after_idle_seconds > 0 && `when idle for ${duration(instance.sleep_after_idle_seconds)}`,
    "Shutdown timeout": !instance.external && TIME.show(instance.shutdown_seconds),
    "Rate limits": rateLines(instance),
    Restarts: instance.restart === "on-failure" && "after a crash or a kernel panic",
    GPUs: [`${instance.gpu_kind} ${instance.gpu_profile}`.trim(), lines(instance.gpu_uuids)],
    ...(instance.hardware && heldHardware(instance.hardware)),
    Image: instance.image && link(instance.image, `images/${encodeURIComponent(instance.image)}`),
    ...hardwareLines(instance),
    "Created from": instance.snapshot && link("a snapshot", `snapshots/${instance.snapshot}`),
    Snapshots: schedule(instance),
    Networks: instance.networks.join(", "),
    "Reported addresses": lines(instance.addresses),
    "MAC addresses": lines(instance.mac_addresses),
    Interfaces: (instance.interfaces ?? []).map(networkInterface),
    "Fixed addresses": Object.entries(instance.fixed_addresses).map(fixedAddresses),
    Ports: Object.entries(instance.ports).map(([port, address]) => el("p", `${port} at `, copyable(address))),
    Tags: tagLinks(instance),
    Pin: pin(instance),
    "Node labels": pairTexts(instance.placement.labels).join(", "),
    Rules: instance.placement_rules.map(asCode),
    Affinity: instance.affinity && asCode(instance.affinity),
    Origin: instance.origin !== "created" && instance.origin,
    Created: when(instance.created_at),
  });

export const instanceView = (id) =>
  live(async () => {
    const [instance, operations] = await Promise.all([
      get(`/instances/${id}`),
      get("/operations", { instance: id, limit: 3 }),
    ]);
    const { uuid, name, state, error, waiting } = instance;
    id = uuid; // The address may hold a name, which another instance can take later.
    const all = (list) => link(`All ${list}`, list, { instance: uuid });
    const hasConsole = !instance.external && state !== "deleted";
    const badges = [
      stateBadges(instance),
      instance.external && badge("external"),
      instance.protected && badge("protected"),
    ];
    return [
      pageHeader(name, badges, instanceActions(instance)),
      stateNotice(instance),
      error && notice("bad", sentence(error)),
      waiting &&
        notice(
          "busy",
          "It waits for capacity and gives up ",
          when(waiting.deadline_at),
          ". ",
          sentence(inPlainWords(waiting.reason)),
        ),
      hasConsole && accessCard(instance),
      hasConsole && instance.node && screenSection(uuid),
      hasConsole && instance.node && may("GET /instances/{uuid}/console") && section("Console", serialConsole(uuid)),
      hasConsole && instance.node && instanceLoad(instance),
      section("Details", el("div.card.two-columns", details(instance))),
      instanceDisks(instance),
      instanceDrives(instance),
      instanceSnapshots(instance),
      operations.items.length > 0 && section("Operations", operationTable(operations.items), all("operations")),
      section("Decision", placementCard(instance), all("decisions")),
      section("Events", eventList(`/instances/${uuid}`, { stages: "false" })),
    ];
  });
