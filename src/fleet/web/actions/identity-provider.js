// Sets and removes the identity provider.

import { get, may, nullIfMissing } from "../lib/api.js";
import { differs, expecting } from "../lib/changes.js";
import { el } from "../lib/dom.js";
import { DOCUMENT, FLAG, LONG_TEXT, NAMES, TEXT } from "../lib/types.js";
import { openAction, openEdit } from "../ui/dialog.js";
import { sender } from "../ui/request.js";
import { button, copyable, notice, warningsOf } from "../ui/widgets.js";

const PATH = "/auth/identity-provider";
const SECRET = { ...TEXT, input: "password" };

export const findProvider = () => get(PATH).catch(nullIfMissing);

const fields = (seen) => [
  {
    name: "issuer",
    label: "Issuer",
    type: LONG_TEXT,
    required: true,
    hint: "The provider's address, exactly as its tokens name it.",
    value: seen?.issuer,
  },
  { name: "client_id", label: "Client id", required: true, value: seen?.client_id },
  {
    name: "client_secret",
    label: "Client secret",
    type: SECRET,
    placeholder: seen?.has_client_secret ? "unchanged" : "none",
    hint: "fleet never shows it again.",
  },
  seen?.has_client_secret && { name: "is_public", label: "Remove the client secret", type: FLAG },
  {
    name: "url",
    label: "Address of fleet",
    type: LONG_TEXT,
    required: true,
    hint: "At which all browsers reach fleet, such as its floating address.",
    value: seen?.url ?? location.origin,
  },
  { name: "scopes", label: "Scopes", type: NAMES, placeholder: "automatic", value: seen?.scopes ?? undefined },
  { name: "groups_claim", label: "Groups claim", required: true, value: seen?.groups_claim ?? "groups" },
  {
    name: "ca_certificate",
    label: "Certificate authority",
    type: DOCUMENT,
    hint: "In PEM, if the provider has a private one.",
    value: seen?.ca_certificate ?? undefined,
  },
];

function bodyOf(seen, { is_public: isPublic, ...typed }) {
  const settings = { scopes: null, ca_certificate: null, ...(isPublic && { client_secret: null }), ...typed };
  if (!seen) return settings;
  const isKept = ([name, value]) => settings.issuer === seen.issuer && !differs(seen[name], value);
  const changes = Object.fromEntries(Object.entries(settings).filter((entry) => !isKept(entry)));
  return expecting(seen, { ...changes, issuer: settings.issuer });
}

function preview(seen, typed) {
  const isChanged = (name) => seen && typed[name] !== seen[name];
  const losesSecret = seen?.has_client_secret && !typed.client_secret && ["issuer", "client_id"].some(isChanged);
  return [
    el("p", "fleet saves the settings only if the provider answers."),
    ["issuer", "client_id", "groups_claim"].some(isChanged) && notice("warn", "This ends the sessions of all people."),
    isChanged("issuer") && notice("warn", "The grants of the present issuer become inactive."),
    losesSecret && notice("warn", "The present client secret is dropped."),
  ];
}

const saved = (provider) =>
  el(
    "div.stack",
    el("p", "At the provider, allow the client to redirect to ", copyable(provider.redirect_uri)),
    warningsOf(provider),
  );

// It has no `request`, whose dry runs would make fleet call each half-typed address.
const setProvider = (seen) => ({
  title: seen ? "Change the identity provider" : "Set the identity provider",
  confirm: "Save",
  fields: fields(seen),
  preview: (typed) => preview(seen, typed),
  run: sender((typed) => ["PATCH", PATH, bodyOf(seen, typed)], saved),
});

const removeProvider = ({ issuer }) => ({
  title: "Remove the identity provider",
  confirm: "Remove",
  danger: true,
  preview: () => el("p", `Nobody can sign in through ${issuer} afterwards.`),
  compared: [{ name: "issuer", label: "Issuer" }],
  request: () => ["DELETE", PATH, { expected: { issuer } }],
});

export const providerButtons = (provider) =>
  may("PATCH /auth/identity-provider") &&
  el(
    "div.row",
    button(provider ? "Change" : "Set provider", () => openEdit(provider, findProvider, setProvider)),
    provider && button("Remove", () => openAction(removeProvider(provider)), "danger"),
  );
