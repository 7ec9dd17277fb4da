// The form for a new instance. It has every option of `fleet instance create`.

import { previewPlacement, remedies } from "../actions/placement.js";
import { idempotentPost, session } from "../lib/api.js";
import { el } from "../lib/dom.js";
import {
  DISK,
  DOCUMENT,
  FLAG,
  INTEGER,
  JSON_VALUE,
  MEMORY,
  NAMES,
  PAIRS,
  RESTART,
  SSH_KEYS,
  TIME,
} from "../lib/types.js";
import { goToCreated } from "../ui/dialog.js";
import { Form } from "../ui/form.js";
import { pageHeader } from "../ui/widgets.js";

const RULES_EXAMPLE = '[{"resource": "metal_server", "operator": "has", "tags": {"rack": "a"}}]';

const fieldGroups = (admin) => ({
  Instance: [
    { name: "name", label: "Name", required: true },
    { name: "image", label: "Image", suggest: "/images" },
    admin && { name: "namespace", label: "Namespace", placeholder: "system", suggest: "/auth/namespaces" },
    { name: "cpus", label: "vCPUs", type: INTEGER, value: 1, required: true },
    { name: "memory_mb", label: "Memory", type: MEMORY, value: 1024, required: true },
    { name: "disk_gb", label: "Disk", type: DISK, value: 1 },
    { name: "tags", label: "Tags", type: PAIRS, hint: "One key or key=value per line." },
  ],
  "Access and network": [
    { name: "ssh_keys", label: "SSH keys", type: SSH_KEYS, hint: "One public key per line." },
    { name: "user_data", label: "User data", type: DOCUMENT, placeholder: "#cloud-config", hint: "At most 64 KiB." },
    {
      name: "networks",
      label: "Networks",
      type: NAMES,
      placeholder: "the node's first",
      hint: "Separate names with commas.",
    },
  ],
  Placement: [
    { name: "placement.node", label: "Node", placeholder: "any", suggest: admin && "/nodes" },
    { name: "region", label: "Region", placeholder: "any" },
    { name: "arch", label: "Architecture", placeholder: "the image's", suggest: ["amd64", "arm64"] },
    { name: "placement.labels", label: "Node labels", type: PAIRS, hint: "One key=value per line." },
    { name: "affinity", label: "Affinity", type: JSON_VALUE, placeholder: '{"require_without_tag": ["role=db"]}' },
    { name: "placement_rules", label: "Rules", type: JSON_VALUE, placeholder: RULES_EXAMPLE },
    { name: "strategy", label: "Strategy", placeholder: "the cluster's", hint: "Such as spread or keep-room." },
  ],
  GPUs: [
    { name: "gpus", label: "GPUs or MIG slices", type: INTEGER, placeholder: "0" },
    { name: "gpu_kind", label: "Kind", hint: "Such as A100." },
    { name: "gpu_profile", label: "MIG profile", hint: "Such as 1g.10gb." },
  ],
  "Live resize": [
    { name: "max_cpus", label: "Maximum vCPUs", type: INTEGER, hint: "More needs a stop and a start." },
    { name: "max_memory_mb", label: "Maximum memory", type: MEMORY },
  ],
  "Waiting, sleep and more": [
    { name: "wait_for_capacity_seconds", label: "Wait for capacity", type: TIME, hint: "Such as 10m." },
    { name: "sleep_after_idle_seconds", label: "Sleep when idle for", type: TIME, hint: "Such as 30m." },
    { name: "restart", label: "Restart on failure", type: RESTART, hint: "After a crash or a kernel panic." },
    admin && { name: "make_room", label: "Make room", type: FLAG, hint: "Migrate other instances if it does not fit." },
    { name: "unique_name", label: "Unique name", type: FLAG, hint: "Refuse a name that the namespace has already." },
    { name: "external", label: "External", type: FLAG, hint: "Only reserve capacity; create no guest." },
    { name: "metadata", label: "Metadata", type: JSON_VALUE, hint: "A JSON object." },
  ],
});

export function createView() {
  const [groups, send] = [fieldGroups(session.admin), idempotentPost()];
  const form = new Form({
    fields: Object.values(groups).flat(),
    confirm: "Create",
    preview: previewPlacement,
    refused: remedies,
    async run(body) {
      const answer = await send("/instances", body);
      if (form.element.isConnected) goToCreated(answer);
    },
  });
  const cards = Object.entries(groups).map(([title, specs], index) => {
    const fields = specs.filter(Boolean).map(({ name }) => form.field(name).element);
    return el("details.card", { open: index === 0 }, el("summary", title), el("div.fields", fields));
  });
  const aside = el("aside.card.stack", el("h2", "Preview"), form.output, form.submit);
  form.element.append(el("div.create", el("div.stack", cards), aside));
  return [pageHeader("Create instance"), form.element];
}
