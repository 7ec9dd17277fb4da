// Sets, changes and removes snapshot policies.

import { may, request, session } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { INTEGER, TIME } from "../lib/types.js";
import { openAction } from "../ui/dialog.js";
import { button, notice } from "../ui/widgets.js";

const pathOf = (namespace) => `/snapshot-policy${namespace ? `?namespace=${encodeURIComponent(namespace)}` : ""}`;
const ownerOf = ({ namespace }) => (namespace ? `namespace ${namespace}` : "the cluster");

function setPolicy(policy) {
  const zone = policy?.zone ?? Intl.DateTimeFormat().resolvedOptions().timeZone;
  const asksForOwner = !policy && session.admin;
  return {
    title: policy ? `Change the snapshot policy of ${ownerOf(policy)}` : "Set a snapshot policy",
    confirm: "Save",
    fields: [
      asksForOwner && { name: "namespace", label: "Namespace", placeholder: "the whole cluster" },
      { name: "every_seconds", label: "Every", type: TIME, value: policy?.every_seconds ?? 86400, required: true },
      // Left empty, it cannot lower the number of a policy that exists already.
      { name: "keep", label: "Snapshots to keep", type: INTEGER, value: policy?.keep, placeholder: "7" },
      {
        name: "window",
        label: "Window",
        value: policy?.window ?? undefined,
        placeholder: "any time",
        hint: "When copies may begin, such as 01:00-05:00.",
      },
      { name: "zone", label: "Time zone", value: zone, required: true },
    ],
    preview: ({ keep }) => [
      el("p", "It covers all instances without a schedule of their own, also future ones."),
      keep < policy?.keep && notice("warn", `After its next snapshot, each instance keeps only the newest ${keep}.`),
    ],
    async run({ namespace = policy?.namespace, window = null, ...values }) {
      await request("PATCH", pathOf(namespace), { ...values, window });
    },
  };
}

const removePolicy = (policy) => ({
  title: `Remove the snapshot policy of ${ownerOf(policy)}`,
  confirm: "Remove",
  danger: true,
  preview: () => notice("warn", "It takes no more snapshots. Those that it has taken stay until you delete them."),
  run: () => request("DELETE", pathOf(policy.namespace)),
});

export const mayChangePolicies = () => may("PATCH /snapshot-policy");

export const setPolicyButton = () => mayChangePolicies() && button("Set policy", () => openAction(setPolicy()));

export const policyButtons = (policy) =>
  (session.admin || policy.namespace) &&
  el(
    "div.row",
    button("Change", () => openAction(setPolicy(policy)), "plain"),
    button("Remove", () => openAction(removePolicy(policy)), "plain.danger"),
  );
