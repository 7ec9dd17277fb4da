"""An identity provider and grants in a ledger, without a provider that answers."""

from dataclasses import replace

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import grants, namespaces, providers
from fleet.ledger.records.access.providers import StoredProvider
from fleet.model.access.actor import Actor
from fleet.model.access.grant import Grant, Holder, HolderKind
from fleet.model.access.person import Person
from fleet.model.access.provider import Provider
from fleet.model.access.rights import Rights

BY = Actor("system/admin")
ISSUER = "https://login.example.org"
SETTINGS = Provider(issuer=ISSUER, client_id="fleet", client_secret="the secret", url="https://fleet.example.org")
ALICE = Person(issuer=ISSUER, subject="1001", email="alice@example.org", groups=("web",))


def set_provider(db: Database, **changes) -> StoredProvider:
    namespaces.ensure(db, "system")
    return providers.store(db, replace(SETTINGS, **changes), providers.get(db), by=BY)


def grant(db: Database, namespace: str, role: str, tag: str | None = None, **holder: str) -> Grant:
    """`holder` is one of `email`, `subject` and `group`."""
    [(kind, name)] = holder.items()
    namespaces.ensure(db, namespace)
    created, _ = grants.create(db, namespace, Holder(HolderKind(kind), name), Rights.parse(role, tag), by=BY)
    return created
