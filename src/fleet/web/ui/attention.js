// What needs attention, each case with its next step.

import { get, session } from "../lib/api.js";
import { el, withCode } from "../lib/dom.js";
import { RESOURCES, amount, counted, resourceStyle, sentence } from "../lib/format.js";
import { live } from "../lib/live.js";
import { pauseText } from "./state.js";
import { badge, copyable, instanceLink, link, namespaceLink, nodeLink, notice, section, when } from "./widgets.js";

const POLL_SECONDS = 10;
const DAY_SECONDS = 86_400;
const SUBJECTS = {
  missing_nodes: "missing nodes",
  failed_operations: "failed operations",
  broken_rules: "broken rules",
  halted_guests: "halted guests",
};
const NO_CASES = { items: [], total: 0 }; // during an upgrade, an older API may answer without a subject
const CAUSES = { cpu: "CPU", memory: "memory" };

const listed = (words) => new Intl.ListFormat("en-GB").format(words);
const owned = (uuid, name, namespace) => [instanceLink(uuid, name), session.admin && ` in ${namespace}`];

const row = ({ key, label, tone, what, next }) =>
  el(
    "li",
    { key },
    el("div", badge(label, tone)),
    el("div", el("p", withCode(what)), next && el("p.soft", "Next: ", withCode(next))),
  );

/** The rows of the cases that the API has named, and one for the others. */
function rows({ items, total } = NO_CASES, { label, tone, describe, rest }) {
  const named = items.map((item) => row({ key: `${label} ${item.uuid ?? item.name}`, label, tone, ...describe(item) }));
  const what = [`${total - items.length} more. `, rest];
  return [named, total > items.length && row({ key: label, label, tone, what })];
}

function brokenNode({ name, state, sample_at: sampleAt, instances }) {
  if (state === "error")
    return {
      what: [nodeLink(name), " cannot write to its disk, and takes no instances."],
      next: ["free or repair the disk. ", copyable(`fleet node show ${name}`), " gives the path and the error."],
    };
  const ifDead = instances
    ? [link("fence and evacuate it", `nodes/${name}`), "."]
    : ["remove it with ", copyable(`fleet node remove ${name}`), "."];
  return {
    what: [
      nodeLink(name),
      ` is missing, with ${instances ? counted(instances, "instance") : "no instances"}.`,
      sampleAt && [" Its last sample was ", when(sampleAt), "."],
    ],
    next: ["run ", copyable("systemctl status sf-resources"), " on it. If it is dead, ", ifDead],
  };
}

const pressedNode = ({ name, causes }) => ({
  what: [nodeLink(name), ` is short of ${listed(causes.map((cause) => CAUSES[cause]))}, so its guests are slow.`],
  next: [
    [copyable(`fleet top --node ${name}`), " shows who uses it, and "],
    [copyable("fleet rebalance --relieve"), " plans moves away from it."],
  ],
});

const strandedInstance = ({ uuid, name }) => ({
  what: ["The node of ", instanceLink(uuid, name), " has stopped reporting, so the guest may be down."],
  next: "ask the admin to bring the node back or to evacuate it.",
});

function haltedGuest({ uuid, name, namespace, cause, detail }) {
  const guest = owned(uuid, name, namespace);
  const command = (verb) => copyable(`fleet instance ${verb} ${uuid}`);
  if (cause === "panicked")
    return {
      what: ["The kernel of ", guest, " has panicked."],
      next: ["read its serial console, then run ", command("reboot --hard"), "."],
    };
  if (cause === "pool_offline" || cause === "pool_full") {
    const isFull = cause === "pool_full";
    const remedy = isFull
      ? "give the pool more room, or delete disks in it."
      : "repair the storage; the page of the guest's node gives the cause.";
    return {
      what: [guest, ` waits for pool ${detail}, which is ${isFull ? "full" : "offline"}.`],
      next: session.admin ? remedy : "ask the admin to repair the pool.",
    };
  }
  if (cause === "paused")
    return { what: [guest, " is paused. ", pauseText(detail)], next: ["run ", command("start"), "."] };
  return {
    what: [guest, " is off", sentence(`: ${detail}`)],
    next: ["run ", command("start"), ", or ", command("stop"), " if it may stay off."],
  };
}

function maintenanceTrouble({ cause, since, why }) {
  const isStalled = cause === "stalled";
  const what = isStalled ? "The maintenance last made progress " : "The maintenance ended ";
  return row({
    key: "maintenance",
    label: "maintenance",
    tone: "warn",
    what: [what, when(since), sentence(`: ${why}`)],
    next: [
      link("read what holds up each node", "maintenance"),
      isStalled ? ", then remove the cause or skip the node." : ", then remove the cause and start again.",
    ],
  });
}

function failure(operation) {
  const { uuid, kind, instance_uuid: instance, instead_of_retry: instead, error } = operation;
  const details = link("Show the operation", "operations", { instance, state: "failed" });
  let next = "ask the admin to retry it.";
  if (instead) next = sentence(instead);
  else if (session.admin) next = ["remove the cause, then run ", copyable(`fleet operation retry ${uuid}`), "."];
  else if (kind === "create") next = "delete the instance and create it again, or ask the admin to retry.";
  else if (kind !== "clean") next = "request it again, or ask the admin to retry it.";
  return {
    what: [
      `The ${kind.replaceAll("_", " ")} operation of `,
      owned(instance, operation.instance_name, operation.namespace),
      [" failed ", when(operation.finished_at), error ? sentence(`: ${error}`) : "."],
    ],
    next: [next, " ", details],
  };
}

const lateInstance = ({ uuid, name, namespace, due_at: dueAt }) => ({
  what: ["The scheduled snapshot of ", owned(uuid, name, namespace), " was due ", when(dueAt), "."],
  next: [
    ["read why in ", link("its events", `instances/${uuid}`), ". "],
    "Usual causes are a full store, a limit, and a node that is down or being drained.",
  ],
});

function exceededLimit({ namespace, kind, resource, used, limit }) {
  const { label, unit = resource } = resourceStyle(resource);
  const name = { ...RESOURCES, instances: "Instances" }[resource] ?? label;
  const instances = link("delete or shrink instances", "instances", { namespace: session.admin && namespace });
  return {
    key: `${namespace} ${kind} ${resource}`,
    what: [
      namespaceLink(namespace),
      ` is above its ${kind}. ${name}: ${amount(used, unit)} of ${amount(limit, unit)}.`,
    ],
    next: session.admin
      ? [link(`raise the ${kind}`, `namespaces/${namespace}`), ", or ask the tenant to ", instances, "."]
      : [instances, `, or ask the admin to raise the ${kind}.`],
  };
}

const brokenRules = (count) =>
  row({
    key: "rules",
    label: "rules",
    tone: "warn",
    what: `${counted(count, "placement rule")} ${count === 1 ? "does" : "do"} not hold.`,
    next: [
      [link("see which", "rules"), ", then migrate the instances or change their rules or tags"],
      session.admin ? [", or run ", copyable("fleet rebalance"), "."] : ".",
    ],
  });

const overdueBackup = (seconds) =>
  row({
    key: "backup",
    label: "backup",
    tone: "warn",
    what: `No backup of the ledger has succeeded for ${counted(Math.floor(seconds / DAY_SECONDS), "day")}.`,
    next: [
      ["on a control host, ", copyable("journalctl --unit sf-backup"), " gives the cause, and "],
      [copyable("systemctl restart sf-backup"), " tries again."],
    ],
  });

function expiry({ kind, host, expires_at: expiresAt, command }) {
  const [subject, byHand] = {
    certificate: [`A certificate of ${host}`, "If it is your own, replace it."],
    api_certificate: [`The API's certificate on ${host}`, "If it is your own, replace it and restart sf-api."],
    authority: ["A certificate authority", ""],
    node_token: [`The token of node ${host}`, "The admin key of the control hosts must have no expiry."],
  }[kind];
  return {
    key: `${kind} ${host}`,
    what: [subject, new Date(expiresAt) < Date.now() ? " expired " : " expires ", when(expiresAt), "."],
    next: ["run ", copyable(command), ". ", byHand],
  };
}

function cases(found) {
  const nodes = (text, search) => link(text, "nodes", { search });
  const brokenOnes = [nodes("Show the missing nodes", "missing"), " or ", nodes("those in error", "error")];
  const failures = () => link("Show all failed operations", "operations", { state: "failed" });
  const limits = session.admin
    ? [link("Show the quotas", "quotas"), " or ", link("the claims", "claims")]
    : link("Show all limits", "namespaces");
  const kinds = {
    broken_nodes: { label: "node", tone: "bad", describe: brokenNode, rest: brokenOnes },
    instances_on_missing_nodes: {
      label: "node missing",
      tone: "bad",
      describe: strandedInstance,
      rest: link("Show the instances", "instances"),
    },
    halted_guests: { label: "guest", tone: "bad", describe: haltedGuest, rest: link("Show all", "instances") },
    pressed_nodes: { label: "pressure", tone: "warn", describe: pressedNode, rest: nodes("Show all", "pressure") },
    failed_operations: {
      label: "failed",
      tone: "bad",
      describe: failure,
      rest: failures(),
    },
    exceeded_limits: { label: "limit", tone: "warn", describe: exceededLimit, rest: limits },
    overdue_snapshots: { label: "snapshot", tone: "warn", describe: lateInstance, rest: failures() },
    expiring: { label: "expiry", tone: "warn", describe: expiry, rest: "They appear once these are renewed." },
  };
  return [
    Object.entries(kinds).map(([field, kind]) => rows(found[field], kind)),
    found.maintenance && maintenanceTrouble(found.maintenance),
    found.broken_rules > 0 && brokenRules(found.broken_rules),
    found.seconds_without_backup && overdueBackup(found.seconds_without_backup),
  ]
    .flat(Infinity)
    .filter(Boolean);
}

function doubts({ unknown, is_reconciler_silent: isSilent }) {
  const remedy = session.admin
    ? ["Run ", copyable("systemctl status sf-reconciler"), " on the control hosts."]
    : "Tell the admin if this lasts.";
  return notice(
    "warn",
    `Could not find out all about ${listed(unknown.map((subject) => SUBJECTS[subject]))}. `,
    isSilent && ["No reconciler has worked in the last two minutes. ", remedy, " "],
    !isSilent && unknown.includes("broken_rules") && [link("Check the rules now", "rules"), ". "],
    unknown.includes("failed_operations") && [
      "There are too many failures to examine. ",
      link("Show them", "operations", { state: "failed" }),
    ],
  );
}

export function attentionList(found) {
  const shown = cases(found);
  if (!shown.length && !found.unknown.length) return notice("good", "Nothing needs attention.");
  return [found.unknown.length > 0 && doubts(found), shown.length > 0 && el("ol.card.feed.attention", shown)];
}

export function attentionSection() {
  // An earlier "nothing" must not stay on the page, not even dimmed.
  const failed = (error) => notice("warn", "Could not find out what needs attention. ", sentence(error.message));
  const content = live(() => get("/attention").then(attentionList, failed), { seconds: POLL_SECONDS });
  return section("Needs attention", content);
}
