// The snapshots of a namespace or an instance, and one snapshot.

import { exportButton, mayExport, snapshotActions, takeSnapshotButton, verifyButton } from "../actions/snapshot.js";
import { get, session } from "../lib/api.js";
import { el, nodesOf } from "../lib/dom.js";
import { amount, counted, fileSize, size } from "../lib/format.js";
import { instanceFilter } from "../lib/instance-names.js";
import { live } from "../lib/live.js";
import { filterBar, pagedList } from "../ui/list.js";
import { followOperation, operationStatus } from "../ui/operation.js";
import {
  badge,
  copyable,
  facts,
  instanceLink,
  link,
  notice,
  pageHeader,
  section,
  table,
  when,
} from "../ui/widgets.js";

const SNAPSHOTS_FOLLOWED = 4; // The progress of each takes a request.

const isReady = ({ state }) => state === "ready";
const isBeingTaken = (snapshot) => !isReady(snapshot) && !snapshot.imported;
const source = ({ imported, instance_uuid: uuid, instance_name: name }) =>
  imported ? "imported" : instanceLink(uuid, name);
const badges = ({ state, scheduled, required, spoiled, verifying }) => [
  spoiled ? badge("spoiled", "bad") : badge(state),
  scheduled && badge("scheduled"),
  required && badge("required"),
  verifying && badge("verifying", "busy"),
];
const hasIncrements = (snapshot) => snapshot.chain_bytes > snapshot.stored_bytes;

function snapshotTable(snapshots, { withInstance = false } = {}) {
  const followed = snapshots.filter(isBeingTaken).slice(-SNAPSHOTS_FOLLOWED);
  const actions = (snapshot) => nodesOf(snapshotActions(snapshot, "plain"));
  return table(snapshots, (snapshot) => snapshot.uuid, {
    Name: ({ uuid, name }) => link(name, `snapshots/${uuid}`),
    State: (snapshot) => [
      el("div.row", badges(snapshot)),
      followed.includes(snapshot) && operationStatus(snapshot.operation_id),
    ],
    Instance: withInstance && ((snapshot) => [source(snapshot), session?.admin && el("small", snapshot.namespace)]),
    Size: (snapshot) => [
      isReady(snapshot) && fileSize(snapshot.chain_bytes ?? snapshot.stored_bytes),
      isReady(snapshot) && hasIncrements(snapshot) && el("small", `added ${fileSize(snapshot.stored_bytes)}`),
      snapshot.disks.length > 1 && el("small", counted(snapshot.disks.length, "disk")),
    ],
    Taken: (snapshot) => when(snapshot.taken_at),
    Actions: snapshots.some((one) => actions(one).length) && ((snapshot) => el("div.row", actions(snapshot))),
  });
}

export function instanceSnapshots(instance) {
  if (instance.external) return null;
  const list = pagedList({
    name: "snapshots",
    load: (cursor) => get("/snapshots", { instance: instance.uuid, limit: 5, cursor }),
    draw: snapshotTable,
    none: "No snapshots.",
  });
  return section("Snapshots", list, takeSnapshotButton(instance));
}

export const snapshotsView = () => [
  pageHeader("Snapshots"),
  filterBar(
    { name: "instance", label: "Instance", placeholder: "full name or uuid" },
    session.admin && { name: "namespace", label: "Namespace" },
  ),
  pagedList({
    load: async (cursor, { instance, namespace }) =>
      get("/snapshots", { limit: 25, cursor, instance: await instanceFilter(instance), namespace }),
    draw: (snapshots) => snapshotTable(snapshots, { withInstance: true }),
    none: "No snapshots found. To take one, open an instance.",
  }),
];

const freezeInWords = ({ frozen, freeze_problem: problem }) => {
  if (frozen) return "frozen by the guest agent";
  return problem ? `not frozen: ${problem}` : "not frozen";
};

function keptUntil({ expires_at: expiresAt, rotating, required }) {
  if (expiresAt) return ["until it expires ", when(expiresAt)];
  if (rotating) return "until later scheduled snapshots replace it";
  return required ? "for the cluster's policy; only the admin can delete it" : "until you delete it";
}

const contentFacts = (snapshot) => ({
  File: snapshot.disks.length === 1 && `${fileSize(snapshot.size_bytes)}, qcow2`,
  "SHA-256": snapshot.disks.length === 1 && copyable(snapshot.sha256),
  Added: `${fileSize(snapshot.stored_bytes)}${hasIncrements(snapshot) ? ", on top of earlier snapshots" : ""}`,
  Verified: snapshot.verified_at ? when(snapshot.verified_at) : "not since it was stored",
  "File systems": freezeInWords(snapshot),
  Kept: keptUntil(snapshot),
});

const damageNotice = ({ damaged_files: files }) =>
  notice(
    "bad",
    el("p", el("b", "Damage spoils this snapshot."), " Take a new one, or have the admin put these files back."),
    ...files.map(({ snapshot_uuid: uuid, file, damage }) =>
      el("p", copyable(`${uuid}/${file}`), `: ${damage.replace("_", " ")}`),
    ),
  );

const details = (snapshot) =>
  facts({
    UUID: copyable(snapshot.uuid),
    Namespace: snapshot.namespace,
    Instance: [source(snapshot), el("small", size(snapshot))],
    "Disks left out": snapshot.left_out.map((disk) => disk.name).join(", "),
    Image: snapshot.image,
    Firmware: snapshot.firmware,
    Taken: snapshot.taken_at && [when(snapshot.taken_at), el("small", new Date(snapshot.taken_at).toLocaleString())],
    ...(isReady(snapshot) && contentFacts(snapshot)),
  });

const diskTable = (snapshot) =>
  table(snapshot.disks, (disk) => disk.name, {
    Name: (disk) => el("b", disk.name),
    Size: (disk) => amount(disk.size_gb, "disk_gb"),
    Pool: !snapshot.imported && ((disk) => disk.pool),
    File: (disk) => `${fileSize(disk.size_bytes)}, qcow2`,
    "SHA-256": (disk) => copyable(disk.sha256),
    Actions: mayExport() && ((disk) => exportButton(snapshot, disk, "plain")),
  });

export const snapshotView = (id) =>
  live(async () => {
    const snapshot = await get(`/snapshots/${id}`);
    id = snapshot.uuid; // The address may hold a name, which another snapshot can take later.
    return [
      pageHeader(snapshot.name, badges(snapshot), [verifyButton(snapshot), snapshotActions(snapshot)]),
      isBeingTaken(snapshot) && followOperation(snapshot, { inDialog: false }),
      snapshot.spoiled && damageNotice(snapshot),
      section("Details", el("div.card", details(snapshot))),
      isReady(snapshot) && snapshot.disks.length > 1 && section("Disks", diskTable(snapshot)),
    ];
  });
