// The identity provider, the grants of people and groups, and who has signed in.

import { createGrantButton, grantButtons, mayGrant, personButtons } from "../actions/grant.js";
import { findProvider, providerButtons } from "../actions/identity-provider.js";
import { get } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { live } from "../lib/live.js";
import { pagedList } from "../ui/list.js";
import { badge, copyable, empty, facts, namespaceLink, pageHeader, section, table, when } from "../ui/widgets.js";

const rightsOf = ({ role, tag }) => (tag ? `${role} for ${tag}` : role);

function holderNote({ kind, subject }) {
  if (kind !== "email") return kind;
  return subject ? `subject ${subject}` : "not signed in yet";
}

const grantTable = (grants) =>
  table(grants, (grant) => grant.id, {
    Holder: (grant) => [el("b", grant.holder), el("small", holderNote(grant))],
    Namespace: (grant) => namespaceLink(grant.namespace),
    Role: rightsOf,
    State: ({ state, issuer }) => [badge(state), state === "inactive" && el("small", `of ${issuer}`)],
    Granted: (grant) => [when(grant.created_at), el("small", `by ${grant.created_by}`)],
    Action: mayGrant() && grantButtons,
  });

const byHolder = (first, second) =>
  first.namespace.localeCompare(second.namespace) || first.holder.localeCompare(second.holder);

function grantsSection(provider) {
  const list = pagedList({
    name: "grants",
    seconds: 5,
    load: (cursor) => get("/auth/grants", { limit: 50, cursor }),
    draw: (grants) => grantTable(grants.toSorted(byHolder)),
    none: "No person or group has a role.",
  });
  return section("Grants", list, provider && createGrantButton());
}

function heldGrant(grant) {
  const note = [grant.kind === "group" && `through ${grant.holder}`, grant.state !== "active" && grant.state];
  return el("div", namespaceLink(grant.namespace), `: ${[rightsOf(grant), ...note].filter(Boolean).join(", ")}`);
}

async function loadPeople(cursor) {
  const [page, provider] = await Promise.all([get("/auth/people", { limit: 50, cursor }), findProvider()]);
  return { ...page, items: page.items.map((person) => ({ ...person, isCurrent: person.issuer === provider?.issuer })) };
}

const peopleTable = (people) =>
  table(people, (person) => `${person.issuer} ${person.subject}`, {
    Person: ({ email, subject, issuer, isCurrent }) => [
      el("b", email ?? subject),
      el("small", email ? `subject ${subject}` : "no verified address"),
      !isCurrent && el("small", `of ${issuer}`),
    ],
    Groups: ({ groups }) => groups.join(", "),
    Holds: ({ grants }) => (grants.length ? grants.map(heldGrant) : "nothing"),
    "Last seen": (person) => when(person.last_seen_at),
    Action: mayGrant() && ((person) => person.isCurrent && personButtons(person)),
  });

const providerFacts = (provider) =>
  facts({
    Issuer: provider.issuer,
    "Client id": provider.client_id,
    "Client secret": provider.has_client_secret ? "set" : "none",
    "Redirect address": copyable(provider.redirect_uri),
    Scopes: provider.scopes?.join(", ") ?? "automatic",
    "Groups claim": provider.groups_claim,
    "Certificate checked with": provider.ca_certificate ? "the CA that you gave" : "the CAs of the control hosts",
  });

export function peopleView() {
  async function content() {
    const provider = await findProvider();
    const signedIn = pagedList({
      name: "people",
      seconds: 5,
      load: loadPeople,
      draw: peopleTable,
      none: "Nobody has signed in yet.",
    });
    const unset = empty("Only keys get in. Name an OpenID Connect provider, so that people can sign in.");
    return [
      section("Identity provider", provider ? providerFacts(provider) : unset, providerButtons(provider)),
      grantsSection(provider),
      section("Who has signed in", signedIn),
    ];
  }
  return [pageHeader("People"), live(content, { seconds: 5 })];
}
