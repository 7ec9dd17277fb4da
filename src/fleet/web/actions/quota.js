// Sets, changes and removes quotas.

import { may, request } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { INTEGER } from "../lib/types.js";
import { ifWarned, openAction } from "../ui/dialog.js";
import { button, notice } from "../ui/widgets.js";
import { NAMESPACE_FIELD, changedLimits, limitsOf, namespacePath, resourcesField, sizeFields } from "./limit-fields.js";

const pathOf = (namespace) => `${namespacePath(namespace)}/quota`;

/** Without `owner`, the form asks for the namespace. If that has a quota already, empty fields keep their limits. */
function setQuota(owner, quota) {
  const before = limitsOf(quota);
  const placeholder = owner && "no limit";
  return {
    title: owner ? `Set the quota of ${owner}` : "Set a quota",
    confirm: "Save",
    fields: [
      !owner && NAMESPACE_FIELD,
      ...sizeFields(before, { placeholder }),
      { name: "limit_instances", label: "Instances", type: INTEGER, value: before.limit_instances, placeholder },
      resourcesField(before),
    ],
    preview: () => [
      el("p", "A quota reserves nothing. Its disk covers all pools. A limit below the present use only stops growth."),
      !owner && el("p.soft", "An empty field sets no limit, and keeps one that the namespace has already."),
    ],
    async run({ namespace = owner, ...limits }) {
      const changes = changedLimits(before, limits);
      if (quota && !changes) return null;
      return ifWarned("The quota was saved.", await request("PATCH", pathOf(namespace), changes ?? {}));
    },
  };
}

const removeQuota = ({ namespace }) => ({
  title: `Remove the quota of ${namespace}`,
  confirm: "Remove",
  danger: true,
  preview: () => notice("warn", "Only a claim and the cluster's capacity will limit the namespace."),
  run: () => request("DELETE", pathOf(namespace)),
});

export const mayChangeQuotas = () => may("DELETE /auth/namespaces/{namespace}/quota");

export const setQuotaButton = (namespace) =>
  mayChangeQuotas() && button("Set quota", () => openAction(setQuota(namespace)), namespace ? "" : "primary");

export const quotaButtons = (quota) =>
  el(
    "div.row",
    button("Change", () => openAction(setQuota(quota.namespace, quota)), "plain"),
    button("Remove", () => openAction(removeQuota(quota)), "plain.danger"),
  );
