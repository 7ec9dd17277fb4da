// What a user can do with snapshots: take, restore, export and delete them, and create an instance from one.

import { Problem, get, idempotentPost, may, post, request, session } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { save, transfer } from "../lib/files.js";
import { fileSize } from "../lib/format.js";
import { go, route } from "../lib/route.js";
import { sha256 } from "../lib/sha256.js";
import { openAction } from "../ui/dialog.js";
import { followOperation } from "../ui/operation.js";
import { transferStep } from "../ui/transfer.js";
import { button, copyable, notice, when } from "../ui/widgets.js";
import { SETTLED, openStop } from "./instance.js";

export function takeSnapshotButton(instance) {
  const { uuid, name, state } = instance;
  const send = idempotentPost();
  const dialog = {
    title: `Take a snapshot of ${name}`,
    confirm: "Take snapshot",
    fields: [{ name: "name", label: "Name", placeholder: "the instance's name and the time" }],
    preview: () =>
      el(
        "p",
        "Its disk is copied to the control plane, without its memory.",
        state === "running" && " The guest keeps running. If it has a guest agent, its writes wait for up to 10 s.",
      ),
    run: async (body) => followOperation(await send(`/instances/${uuid}/snapshots`, body)),
  };
  const isAllowed = SETTLED.includes(state) && may("POST /instances/{uuid}/snapshots");
  return isAllowed && button("Take snapshot", () => openAction(dialog));
}

function restoreObstacle(instance, snapshot) {
  const { name, state } = instance;
  if (instance.namespace !== snapshot.namespace) return `${name} is not in namespace ${snapshot.namespace}.`;
  if (["deleting", "deleted"].includes(state)) return `${name} was deleted. Name another instance, or create one.`;
  if (instance.protected) return `${name} is protected. Update it to remove the protection.`;
  if (!["stopped", "sleeping"].includes(state)) return `${name} is in state ${state}. It must be stopped first.`;
  return null;
}

function restore(snapshot) {
  let target; // The instance that the warning names, even if another one takes its name meanwhile.
  return {
    title: `Restore snapshot ${snapshot.name}`,
    confirm: "Replace the disk",
    danger: true,
    fields: [
      {
        name: "instance",
        label: "Instance",
        placeholder: snapshot.instance_name,
        hint: "Leave it empty for the snapshot's own instance.",
      },
    ],
    async preview({ instance: reference = snapshot.instance_uuid }, form) {
      const instance = await get(`/instances/${encodeURIComponent(reference)}`);
      const obstacle = restoreObstacle(instance, snapshot);
      if (obstacle) {
        const canStop = ["running", "paused"].includes(instance.state) && !instance.protected;
        throw new Problem(409, { detail: obstacle, stoppable: canStop && instance });
      }
      if ((form.field("instance").read() ?? snapshot.instance_uuid) === reference) target = instance;
      const loss =
        instance.uuid === snapshot.instance_uuid
          ? [`${instance.name} loses all that it wrote since this snapshot was taken, `, when(snapshot.taken_at), "."]
          : `${instance.name} loses all its data, and gets that of ${snapshot.instance_name}.`;
      return [
        notice("bad", el("p", el("b", loss)), "Its saved memory is discarded too. You cannot undo this."),
        el("p", "To keep the present disk, take a snapshot first. The instance stays stopped."),
      ];
    },
    refused({ stoppable }, form) {
      const stop = () => openStop(stoppable).addEventListener("close", () => form.update());
      return stoppable && button(`Stop ${stoppable.name}`, stop, "remedy");
    },
    run: async () => followOperation(await post(`/instances/${target.uuid}/restore`, { snapshot: snapshot.uuid })),
  };
}

const download = ({ uuid, name, size_bytes: bytes, sha256: digest }) => ({
  title: `Export snapshot ${name}`,
  confirm: "Download",
  preview: () => [
    el("p", `The browser downloads ${fileSize(bytes)}, checks the SHA-256, and saves ${name}.qcow2.`),
    el("p.soft", "It needs twice that space. For a large file, use ", copyable(`fleet snapshot export ${uuid} FILE`)),
  ],
  async run(_, work) {
    const file = await transfer("GET", `/snapshots/${uuid}/disk`, transferStep(work, "Downloading", bytes));
    const found = await sha256(file, transferStep(work, "Checking", bytes));
    if (found !== digest) throw new Problem(409, { detail: `Snapshot ${name} is damaged: its SHA-256 differs.` });
    save(file, `${name}.qcow2`);
    return notice("good", `${name}.qcow2 is intact. The browser saves it with its downloads.`);
  },
});

const remove = ({ uuid, name }) => ({
  title: `Delete snapshot ${name}`,
  confirm: "Delete snapshot",
  danger: true,
  preview: () => notice("warn", "You cannot undo this. Disks that were made from the snapshot do not need it."),
  async run() {
    await request("DELETE", `/snapshots/${uuid}`);
    if (route().path.startsWith("snapshots/")) go("snapshots");
  },
});

function createFrom({ name, namespace, cpus, memory_mb, disk_gb }) {
  go("create", { snapshot: name, namespace: session.admin && namespace, cpus, memory_mb, disk_gb });
}

/** `kind` is the class of the buttons. */
export function snapshotActions(snapshot, kind = "") {
  const opener = (dialog) => () => openAction(dialog(snapshot));
  return (
    snapshot.state === "ready" && [
      may("POST /instances/{uuid}/restore") && button("Restore", opener(restore), kind),
      may("POST /instances") && button("New instance", () => createFrom(snapshot), kind),
      may("GET /snapshots/{snapshot}/disk") && button("Export", opener(download), kind),
      may("DELETE /snapshots/{snapshot}") && button("Delete", opener(remove), `${kind}.danger`),
    ]
  );
}
