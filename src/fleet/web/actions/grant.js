// Creates, changes and deletes the grants of people and groups, and signs a person out.

import { may } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { CHOICE, FLAG } from "../lib/types.js";
import { ifWarned, openAction } from "../ui/dialog.js";
import { button, notice } from "../ui/widgets.js";
import { isAdminNamespace } from "./namespace.js";

const PATH = "/auth/grants";

const holderOf = ({ kind, holder }) => (kind === "email" ? holder : `the ${kind} ${holder}`);

const rightsFields = ({ role, tag } = {}) => [
  {
    name: "role",
    label: "Role",
    type: CHOICE,
    required: true,
    placeholder: "Choose a role",
    suggest: ["viewer", "operator", "owner"],
    value: role,
  },
  {
    name: "tag",
    label: "Only guests with the tag",
    placeholder: "all guests",
    hint: "Such as role=web. Not for an owner.",
    value: tag ?? undefined,
  },
];

function preview({ namespace, role, tag }) {
  if (!role) return el("p", "Choose what the holder may do.");
  if (role === "owner" && isAdminNamespace(namespace)) return notice("warn", "The holder can change the whole fleet.");
  if (role === "owner") return el("p", "The holder can do everything in the namespace, also create keys.");
  const isEverywhere = role === "viewer" && !tag && isAdminNamespace(namespace);
  const guests = tag ? `the guests with the tag ${tag}` : isEverywhere ? "the whole fleet" : "the whole namespace";
  const more = ", start, stop and reboot guests, use their consoles and drives, and take snapshots";
  return el("p", `The holder can look at ${guests}${role === "operator" ? more : ""}.`);
}

const createGrant = (subject) => ({
  title: "Grant a role",
  intro: "Name one holder: a person by address or by subject, or a group.",
  confirm: "Grant",
  fields: [
    { name: "email", label: "Address", hint: "The first person who signs in with it, verified, keeps the grant." },
    { name: "group", label: "Group", hint: "Exactly as the provider names it." },
    { name: "subject", label: "Subject", hint: "The provider's id of a person.", value: subject },
    { name: "namespace", label: "Namespace", required: true, suggest: "/auth/namespaces" },
    ...rightsFields(),
  ],
  preview,
  request: (body) => ["POST", PATH, body],
  done: (answer) => ifWarned("The role is granted.", answer),
});

const changeGrant = (grant) => ({
  title: `Change the grant of ${holderOf(grant)} in ${grant.namespace}`,
  confirm: "Change",
  fields: rightsFields(grant),
  preview: (body) => preview({ ...body, namespace: grant.namespace }),
  request: (body) => ["POST", PATH, { ...body, namespace: grant.namespace, [grant.kind]: grant.holder }],
  done: (answer) => ifWarned("The grant is changed.", answer),
});

const deleteGrant = (grant) => ({
  title: `Delete the grant of ${holderOf(grant)} in ${grant.namespace}`,
  confirm: "Delete",
  danger: true,
  fields: [{ name: "with_descendants", label: "Also delete the keys that its holders have made", type: FLAG }],
  preview: () => notice("warn", "Its sessions and consoles end at once."),
  request: (body) => ["DELETE", `${PATH}/${grant.id}?with_descendants=${Boolean(body.with_descendants)}`],
  done: (answer) => ifWarned("The grant is deleted.", answer),
});

const signOut = ({ email, subject }) => ({
  title: `End the sessions of ${email ?? subject}`,
  confirm: "End sessions",
  danger: true,
  fields: [{ name: "with_descendants", label: "Also delete the keys that the person has made", type: FLAG }],
  preview: () => notice("warn", "All sessions and consoles of the person end at once. The grants stay."),
  request: (body) => ["POST", `/auth/people/sign-out?with_descendants=${Boolean(body.with_descendants)}`, { subject }],
  done: (answer) => ifWarned("The sessions have ended.", answer),
});

export const mayGrant = () => may("POST /auth/grants");

export const createGrantButton = (subject, kind) =>
  mayGrant() && button("Grant a role", () => openAction(createGrant(subject)), kind);

export const grantButtons = (grant) =>
  el(
    "div.row",
    grant.state !== "inactive" && button("Change", () => openAction(changeGrant(grant)), "plain"),
    button("Delete", () => openAction(deleteGrant(grant)), "plain.danger"),
  );

export const personButtons = (person) =>
  el(
    "div.row",
    createGrantButton(person.subject, "plain"),
    button("End sessions", () => openAction(signOut(person)), "plain.danger"),
  );
