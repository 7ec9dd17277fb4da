// What an owner asks first about an instance. It fits one screen.

import { notesButton } from "../actions/update.js";
import { pendingVirtualHardware } from "../actions/virtual-hardware.js";
import { may } from "../lib/api.js";
import { disksOf } from "../lib/disks.js";
import { el } from "../lib/dom.js";
import { amount, size } from "../lib/format.js";
import { TIME } from "../lib/types.js";
import { accessCard } from "../ui/access.js";
import { placementSentence } from "../ui/decision.js";
import { cpuUse, lastSnapshot, memoryUse } from "../ui/guest-figures.js";
import { operationTable } from "../ui/operation.js";
import { tabLink } from "../ui/tabs.js";
import { facts, link, namespaceLink, section, when } from "../ui/widgets.js";
import { tagLinks } from "./instances.js";

const POLICIES = {
  namespace_policy: "the namespace's policy",
  cluster_policy: "the cluster's policy",
  no_policy: "none",
};

function schedule({ snapshot_every_seconds: seconds, snapshot_keep: keep, snapshot_policy: use, saved }) {
  if (seconds > 0) return `every ${TIME.show(seconds)}, keeping ${keep}`;
  return use === "off" ? "left out of the policy" : POLICIES[saved?.cover];
}

function disks(instance) {
  const sizes = disksOf(instance).map((disk) => `${disk.name}\u00a0${amount(disk.size_gb, "disk_gb")}`);
  return !instance.external && sizes.join(", ");
}

const overview = (instance, nameOfNetwork) =>
  facts({
    "CPU use": instance.use && el("div.use", cpuUse(instance)),
    "Memory use": instance.use && el("div.use", memoryUse(instance)),
    "After next start": [
      instance.pending_resize && el("p", size({ ...instance, ...instance.pending_resize.target })),
      pendingVirtualHardware(instance),
    ],
    Disks: disks(instance),
    "Last snapshot": lastSnapshot(instance),
    "Snapshot schedule": schedule(instance),
    Image: instance.image && link(instance.image, `images/${encodeURIComponent(instance.image)}`),
    "Created from": instance.snapshot && link("a snapshot", `snapshots/${instance.snapshot}`),
    Networks: instance.networks.map(nameOfNetwork).join(", "),
    Tags: tagLinks(instance),
    Namespace: namespaceLink(instance.namespace),
    Created: [when(instance.created_at), instance.created_by && ` by ${instance.created_by}`],
  });

function notes(instance) {
  const text = instance.notes ? el("p.notes-text", { tabindex: 0 }, instance.notes) : el("p.soft", "No notes.");
  return section("Notes", el("div.card", text), notesButton(instance));
}

/** `instance` has the figures of `guest-figures.js`. `operations` are its newest. */
export function instanceSummary(instance, operations, { hasConsole, nameOfNetwork }) {
  const notable = operations.filter(({ state, finished_at: at }, index) => !at || (index === 0 && state === "failed"));
  const consoleLink = hasConsole && tabLink("Screen and serial console", "Console");
  const decision =
    may("GET /decisions") &&
    section("Decision", el("div.card", placementSentence(instance)), tabLink("Show why", "Placement"));
  return el(
    "div.summary",
    !instance.external && instance.state !== "deleted" && accessCard(instance, consoleLink),
    notable.length > 0 && section("Operations", operationTable(notable)),
    el(
      "div.columns",
      section("Overview", el("div.card", overview(instance, nameOfNetwork))),
      el("div", notes(instance), decision),
    ),
  );
}
