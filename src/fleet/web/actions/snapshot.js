// What a user can do with snapshots: take, restore, verify, export and delete them, and create an instance from one.

import { Problem, get, idempotentPost, may, post, request, session } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { save, transfer } from "../lib/files.js";
import { fileSize } from "../lib/format.js";
import { instanceId } from "../lib/instance-names.js";
import { joinChain } from "../lib/qcow2_chain.js";
import { go, route } from "../lib/route.js";
import { sha256 } from "../lib/sha256.js";
import { NAMES } from "../lib/types.js";
import { goToCreated, openAction } from "../ui/dialog.js";
import { followOperation } from "../ui/operation.js";
import { transferStep } from "../ui/transfer.js";
import { button, copyable, facts, notice, qualifiedName, warningsOf, when } from "../ui/widgets.js";
import { openStop } from "./instance.js";
import { actionButton, mayWaive, refusalOf } from "./offer.js";

const RANGE_BYTES = 8 * 2 ** 20; // the most that the API sends at once

export function takeSnapshotButton(instance) {
  const { uuid, name, state, data_disks: disks } = instance;
  const dialog = {
    title: `Take a snapshot of ${name}`,
    confirm: "Take snapshot",
    fields: [{ name: "name", label: "Name", placeholder: "the instance's name and the time" }],
    preview: () =>
      el(
        "p",
        `Its ${disks.length ? "disks are" : "disk is"} copied to the control plane, without its memory.`,
        disks.filter((disk) => !disk.snapshot).map((disk) => ` Disk ${disk.name} is left out.`),
        state === "running" && " The guest keeps running. If it has a guest agent, its writes wait for up to 10 s.",
      ),
    request: (body) => ["POST", `/instances/${uuid}/snapshots`, body],
    done: (answer) => followOperation(answer),
  };
  const open = () => openAction(dialog);
  return may("POST /instances/{uuid}/snapshots") && actionButton(instance, "snapshot", "Take snapshot", open);
}

function restoreObstacle(instance, snapshot) {
  if (instance.namespace !== snapshot.namespace) {
    return `${instance.namespace}/${instance.name} is not in namespace ${snapshot.namespace}.`;
  }
  if (instance.state === "deleted") return `${instance.name} was deleted. Name another instance, or recreate it.`;
  return refusalOf(instance, "restore");
}

function diskActions(instance, snapshot, chosen) {
  const present = ["root", ...instance.data_disks.map((disk) => disk.name)];
  const saved = chosen ?? snapshot.disks.map((disk) => disk.name);
  const summary = facts({
    Replaced: saved.filter((name) => present.includes(name)).join(", "),
    Added: saved.filter((name) => !present.includes(name)).join(", "),
    "Left as it is": present.filter((name) => !saved.includes(name)).join(", "),
  });
  return (present.length > 1 || saved.length > 1) && summary;
}

function restore(snapshot) {
  const ownUuid = snapshot.living_instance_uuid ?? snapshot.instance_uuid;
  let target; // The instance that the warning names, even if another one takes its name meanwhile.
  return {
    title: `Restore snapshot ${snapshot.name}`,
    confirm: snapshot.disks.length > 1 ? "Replace the disks" : "Replace the disk",
    danger: true,
    fields: [
      {
        name: "instance",
        label: "Instance",
        placeholder: snapshot.instance_name,
        required: snapshot.imported,
        hint: !snapshot.imported && "Leave it empty for the snapshot's own instance.",
      },
      snapshot.disks.length > 1 && {
        name: "disks",
        label: "Only these disks",
        type: NAMES,
        placeholder: snapshot.disks.map((disk) => disk.name).join(", "),
        hint: "Leave it empty for all. A disk that was added anew is overwritten only if you name it.",
      },
    ],
    async preview({ instance: reference = ownUuid, disks }, form) {
      if (snapshot.imported && reference === ownUuid) return el("p", "Name the instance to restore.");
      const instance = await get(`/instances/${await instanceId(reference, snapshot.namespace)}`);
      const obstacle = restoreObstacle(instance, snapshot);
      if (obstacle) {
        const canStop = ["running", "paused"].includes(instance.state) && !instance.protected;
        const isOwn = instance.namespace === snapshot.namespace;
        throw new Problem(409, { detail: obstacle, stoppable: isOwn && canStop && instance });
      }
      if ((form.field("instance").read() ?? ownUuid) === reference) target = instance;
      const loser = disks ? `On ${disks.join(", ")}, ${instance.name}` : instance.name;
      const loss =
        instance.uuid === ownUuid
          ? [`${loser} loses all that it wrote since this snapshot was taken, `, when(snapshot.taken_at), "."]
          : `${loser} loses all its data, and gets that of ${snapshot.instance_name || snapshot.name}.`;
      return [
        notice("bad", el("p", el("b", loss)), "Any saved memory is discarded too. You cannot undo this."),
        diskActions(instance, snapshot, disks),
        el("p", "To keep the present data, take a snapshot first. The instance stays stopped."),
      ];
    },
    refused({ stoppable }, form) {
      const stop = () => openStop(stoppable).addEventListener("close", () => form.update());
      return stoppable && button(`Stop ${qualifiedName(stoppable)}`, stop, "remedy");
    },
    request: ({ disks }) =>
      target && ["POST", `/instances/${target.uuid}/restore`, { snapshot: snapshot.uuid, disks }],
    done: (answer) => followOperation(answer),
  };
}

async function checkedFile({ uuid, name }, work, { size_bytes: bytes, sha256: digest }, fetchFile) {
  const file = await fetchFile(transferStep(work, "Downloading", bytes));
  const found = await sha256(file, transferStep(work, "Checking", bytes));
  if (found === digest) return file;
  const remedy = await post(`/snapshots/${uuid}/verify`).then(
    () => "fleet verifies it now.",
    () => "Have it verified.",
  );
  throw new Problem(409, { detail: `Snapshot ${name} is damaged: its SHA-256 differs. ${remedy}` });
}

async function inRanges(path, bytes, { signal, onProgress }) {
  const ranges = [];
  for (let offset = 0; offset < bytes; offset += RANGE_BYTES) {
    const step = { signal, onProgress: (loaded) => onProgress(offset + loaded) };
    ranges.push(await transfer("GET", `${path}&offset=${offset}&count=${RANGE_BYTES}`, step));
  }
  return new Blob(ranges);
}

async function wholeDisk(snapshot, disk, work) {
  const { uuid } = snapshot;
  const { chain } = await request("GET", `/snapshots/${uuid}/files?disk=${disk}`);
  if (chain.length === 1) {
    const path = `/snapshots/${uuid}/disk?disk=${disk}`;
    return checkedFile(snapshot, work, chain[0], (step) => transfer("GET", path, step));
  }
  const files = [];
  for (const stored of chain) {
    const path = `/snapshots/${uuid}/files/${stored.id}?disk=${disk}`;
    files.push(await checkedFile(snapshot, work, stored, (step) => inRanges(path, stored.size_bytes, step)));
  }
  return joinChain(files);
}

function download({ uuid, name, disks }, { name: disk }) {
  const isOnly = disks.length === 1;
  const fileName = isOnly ? `${name}.qcow2` : `${name}.${disk}.qcow2`;
  const command = `fleet snapshot export ${uuid} FILE${isOnly ? "" : ` --disk ${disk}`}`;
  return {
    title: isOnly ? `Export snapshot ${name}` : `Export disk ${disk} of snapshot ${name}`,
    confirm: "Download",
    async preview() {
      const { chain } = await request("GET", `/snapshots/${uuid}/files?disk=${disk}`);
      const bytes = chain.reduce((sum, file) => sum + file.size_bytes, 0);
      return [
        el("p", `The browser downloads ${fileSize(bytes)}, checks the SHA-256, and saves ${fileName}.`),
        el("p.soft", "It needs twice that space. For a large file, use ", copyable(command)),
      ];
    },
    async run(_, work) {
      save(await wholeDisk({ uuid, name }, disk, work), fileName);
      return notice("good", `${fileName} is intact. The browser saves it with its downloads.`);
    },
  };
}

export const mayExport = () => may("GET /snapshots/{snapshot}/disk");
export const exportButton = (snapshot, disk, kind) =>
  button("Export", () => openAction(download(snapshot, disk)), kind);

const verify = ({ uuid, name, chain_bytes: bytes }) => ({
  title: `Verify snapshot ${name}`,
  confirm: "Verify snapshot",
  preview: () => el("p", `fleet reads and checks its ${fileSize(bytes)} in the store. This page shows the result.`),
  request: () => ["POST", `/snapshots/${uuid}/verify`],
});

export const verifyButton = (snapshot) =>
  snapshot.state === "ready" &&
  may("POST /snapshots/{snapshot}/verify") &&
  button("Verify", () => openAction(verify(snapshot)));

const remove = ({ uuid, name, needed_by_others: isNeeded }) => ({
  title: `Delete snapshot ${name}`,
  confirm: "Delete snapshot",
  danger: true,
  preview: () => [
    notice("warn", "You cannot undo this. Disks that were made from the snapshot do not need it."),
    isNeeded &&
      el("p", "Its files stay, and count against the limits, while later snapshots or an off-site run need them."),
  ],
  request: () => ["DELETE", `/snapshots/${uuid}`],
  done: () => route().path.startsWith("snapshots/") && go("snapshots"),
});

function createFrom({ name, namespace, cpus, memory_mb, disk_gb }) {
  go("create", { snapshot: name, namespace: session.admin && namespace, cpus, memory_mb, disk_gb });
}

function recreate(snapshot) {
  const send = idempotentPost();
  const lacking = ({ not_restored: settings }, verdict) => settings.map((setting) => `${verdict}: ${setting}`);
  return {
    title: `Recreate ${snapshot.instance_name}`,
    intro: "The deleted guest comes back with the disks, settings and addresses of this snapshot, and a new uuid.",
    confirm: "Recreate",
    fields: [{ name: "name", label: "Name", placeholder: snapshot.instance_name }],
    async preview(body) {
      const answer = await post("/instances/recreate", { ...body, snapshot: snapshot.uuid, dry_run: true });
      const { outcome, summary, charged_to: payer, warnings = [] } = answer.placement;
      if (outcome === "refused") throw new Problem(507, { detail: summary });
      if (payer?.refuses) throw new Problem(409, payer.refuses);
      return [
        answer.not_restored.length === 0 && el("p", `${answer.name} gets all its settings back.`),
        warningsOf({ warnings: [...lacking(answer, "It will not get back"), ...warnings] }),
      ];
    },
    async run(body) {
      const created = await send("/instances/recreate", { ...body, snapshot: snapshot.uuid });
      goToCreated({ ...created, warnings: [...lacking(created, "Not restored"), ...(created.warnings ?? [])] });
    },
  };
}

const canRecreate = ({ imported, spoiled, instance_exists: exists }) => !imported && !spoiled && !exists;

/** `kind` is the class of the buttons. */
export function snapshotActions(snapshot, kind = "") {
  const opener = (dialog) => () => openAction(dialog(snapshot));
  const mayDelete = may("DELETE /snapshots/{snapshot}") && (!snapshot.required || mayWaive());
  const deleteButton = mayDelete && button("Delete", opener(remove), `${kind}.danger`);
  if (snapshot.state !== "ready") return snapshot.imported && deleteButton; // An import has no operation to cancel.
  return [
    may("POST /instances/{uuid}/restore") && button("Restore", opener(restore), kind),
    canRecreate(snapshot) && may("POST /instances/recreate") && button("Recreate", opener(recreate), kind),
    may("POST /instances") && button("New instance", () => createFrom(snapshot), kind),
    mayExport() && snapshot.disks.length === 1 && exportButton(snapshot, snapshot.disks[0], kind),
    deleteButton,
  ];
}
