// Creates and deletes namespaces and their keys.

import { may, session } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { go } from "../lib/route.js";
import { CHOICE, FLAG, TIME } from "../lib/types.js";
import { ifWarned, openAction } from "../ui/dialog.js";
import { secretBox } from "../ui/secret.js";
import { button, facts, link, notice, warningsOf, when } from "../ui/widgets.js";

const ADMIN_NAMESPACE = "system";
const FILE_KEY_PREFIX = "admin-file.";

export const isAdminNamespace = (name) => name === ADMIN_NAMESPACE;
export const isOwnKey = ({ namespace, name }) => namespace === session?.namespace && name === session.key;
export const accessOf = (key) => (key.tag ? `${key.role} for the tag ${key.tag}` : key.role);

function createNamespace() {
  return {
    title: "Create a namespace",
    confirm: "Create",
    fields: [{ name: "name", label: "Name", required: true, hint: "You cannot change it later." }],
    preview: () => el("p", "A namespace owns instances and snapshots. Give it a key next, so that it can sign in."),
    request: (body) => ["POST", "/auth/namespaces", body],
    done: ({ name }, { signal }) => !signal.aborted && go(`namespaces/${name}`),
  };
}

const deleteNamespace = (namespace) => ({
  title: `Delete the namespace ${namespace}`,
  confirm: "Delete",
  danger: true,
  preview: () => notice("warn", "Its keys stop working, and its name can never be used again. You cannot undo it."),
  refused: (problem) =>
    ["instances", "snapshots"].map(
      (list) => problem[list] > 0 && el("p", link(`Show its ${list}`, list, { namespace })),
    ),
  request: () => ["DELETE", `/auth/namespaces/${namespace}`],
  done: (_, { signal }) => !signal.aborted && go("namespaces"),
});

function rights(namespace, { role, tag }) {
  const guests = tag ? `the guests of ${namespace} with the tag ${tag}` : `the guests of ${namespace}`;
  if (role === "operator")
    return el("p", `The key can start, stop and reboot ${guests}, use their consoles and drives, and take snapshots.`);
  const scope = isAdminNamespace(namespace) ? "the whole fleet" : `the namespace ${namespace}`;
  if (role === "viewer")
    return el("p", `The key can look at ${tag ? guests : scope}, but reads no user data, console or snapshot content.`);
  if (isAdminNamespace(namespace)) return notice("warn", "This is an admin key. It can change the whole fleet.");
  return el("p", `The key can do everything in ${scope}, also create and delete keys.`);
}

const newKey = (key) =>
  el(
    "div.stack",
    notice("warn", "Copy the key now. fleet stores only its hash, and cannot show it again."),
    secretBox(key.key),
    warningsOf(key),
    facts({ Namespace: key.namespace, Access: accessOf(key), Expires: when(key.expires_at) ?? "never" }),
  );

function createKey(namespace) {
  return {
    title: `Create a key for ${namespace}`,
    confirm: "Create",
    mustShowResult: true,
    fields: [
      { name: "name", label: "Name", required: true, hint: "The audit trail shows it." },
      {
        name: "expires_in_seconds",
        label: "Expires in",
        type: TIME,
        placeholder: "never",
        hint: "Such as 90d. It ends no later than your own key.",
      },
      { name: "role", label: "Role", type: CHOICE, placeholder: "owner", suggest: ["operator", "viewer"] },
      {
        name: "tag",
        label: "Tag",
        placeholder: "all guests",
        hint: "Such as role=web. A viewer or an operator then sees only those guests.",
      },
    ],
    preview: (body) => rights(namespace, body),
    request: (body) => ["POST", `/auth/namespaces/${namespace}/keys`, body],
    done: newKey,
  };
}

function deleteKey(key) {
  const { namespace, name, created_at: createdAt } = key;
  const isInFile = isAdminNamespace(namespace) && name.startsWith(FILE_KEY_PREFIX);
  return {
    title: `Delete the key ${name}`,
    confirm: "Delete",
    danger: true,
    fields: [
      {
        name: "with_descendants",
        label: "With its descendants",
        type: FLAG,
        hint: "The keys that it has made, and those that they have made.",
      },
    ],
    preview: () => [
      notice("warn", "The key and its sessions stop working at once. You cannot undo it."),
      isOwnKey(key) && notice("bad", "You are signed in with this key. You will need another one to sign in again."),
      isInFile &&
        el("p", "It is in the ", el("code", "ADMIN_KEY_FILE"), " of a control host, and stays revoked there."),
    ],
    compared: [{ name: "created_at", label: "Made anew or rotated" }],
    request: ({ with_descendants: withDescendants = false }) => [
      "DELETE",
      `/auth/namespaces/${namespace}/keys/${name}?report=true&with_descendants=${withDescendants}`,
      { expected: { created_at: createdAt } },
    ],
    done: (answer) => ifWarned("The key is deleted.", answer),
  };
}

export const createNamespaceButton = () =>
  may("POST /auth/namespaces") && button("Create namespace", () => openAction(createNamespace()), "primary");

export const deleteNamespaceButton = (name) =>
  may("DELETE /auth/namespaces/{namespace}") &&
  !isAdminNamespace(name) &&
  button("Delete namespace", () => openAction(deleteNamespace(name)), "danger");

export const createKeyButton = (namespace) =>
  may("POST /auth/namespaces/{namespace}/keys") && button("Create key", () => openAction(createKey(namespace)));

export const mayDeleteKeys = () => may("DELETE /auth/namespaces/{namespace}/keys/{name}");
export const deleteKeyButton = (key) => button("Delete", () => openAction(deleteKey(key)), "plain.danger");
