"""The identity provider. Its table has at most one row, which only the API's account may read."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any, Final
from uuid import uuid4

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import FreshSelect, Source, Sql, from_row, to_json
from fleet.ledger.records import events
from fleet.ledger.records.access import access_lock, revocations
from fleet.ledger.records.access.revocations import Kind, Revocation
from fleet.model.access.actor import Actor
from fleet.model.access.provider import Provider
from fleet.model.errors import ChangedMeanwhile
from fleet.model.expected_values import Values, require_as_expected

GET: Final = FreshSelect("SELECT * FROM identity_provider")
LOCK: Final = Sql("SELECT * FROM identity_provider {for_update}")
DELETE: Final = Sql("DELETE FROM identity_provider")
INSERT: Final = Sql("""
    INSERT INTO identity_provider
        (id, issuer, client_id, client_secret, url, scopes, groups_claim, ca_certificate, updated_at)
    VALUES (:id, :issuer, :client_id, :client_secret, :url, :scopes, :groups_claim, :ca_certificate, {now})
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredProvider:
    """A session lasts only as long as the `id` under which it began."""

    id: str
    settings: Provider
    updated_at_us: int


def get(source: Source) -> StoredProvider | None:
    return _provider_of(GET.first(source))


def lock(conn: Connection) -> StoredProvider | None:
    """Its row may be missing, so the lock is the one that all changes of access take."""
    access_lock.take(conn)
    return _provider_of(LOCK.first(conn))


def store(db: Database, settings: Provider, seen: StoredProvider | None, *, by: Actor) -> StoredProvider:
    """Replace `seen`, from which the caller has derived the settings."""

    def work(conn: Connection) -> StoredProvider:
        earlier = lock(conn)
        if earlier and settings == earlier.settings:
            return earlier
        if earlier != seen:
            raise ChangedMeanwhile("another request has just changed the identity provider; try again", changes=[])
        provider_id = str(uuid4())
        if earlier and keeps_sessions(earlier.settings, settings):
            provider_id = earlier.id
        elif earlier:
            revocations.add(conn, [Revocation(Kind.PROVIDER, earlier.id)])
        DELETE.run(conn)
        INSERT.run(conn, asdict(settings), id=provider_id, scopes=to_json(settings.scopes))
        payload: dict[str, Any] = {"issuer": settings.issuer, "client_id": settings.client_id}
        if earlier:
            before = asdict(earlier.settings)
            payload["changed"] = [name for name, value in asdict(settings).items() if value != before[name]]
        events.record(conn, "cluster", "cluster", "identity provider set", payload, by=by)
        stored = _provider_of(LOCK.one(conn))
        assert stored
        return stored

    return db.unit(work)


def remove(db: Database, *, expected: Values | None = None, by: Actor) -> StoredProvider | None:
    """Return the provider that was removed. Its grants stay, and apply again if its issuer returns."""

    def work(conn: Connection) -> StoredProvider | None:
        provider = lock(conn)
        if provider is None:
            return None
        require_as_expected(expected, without_secret(provider.settings))
        DELETE.run(conn)
        revocations.add(conn, [Revocation(Kind.PROVIDER, provider.id)])
        payload = {"issuer": provider.settings.issuer}
        events.record(conn, "cluster", "cluster", "identity provider removed", payload, by=by)
        return provider

    return db.unit_once(work, lambda conn, removed: lock(conn) != removed)


def keeps_sessions(before: Provider, after: Provider) -> bool:
    """Sessions outlast a new secret or certificate, but not a change in who vouches for people and groups."""
    return all(getattr(before, name) == getattr(after, name) for name in ("issuer", "client_id", "groups_claim"))


def without_secret(settings: Provider) -> dict[str, Any]:
    return {name: value for name, value in asdict(settings).items() if name != "client_secret"}


def _provider_of(row: Mapping[str, Any] | None) -> StoredProvider | None:
    if row is None:
        return None
    scopes = json.loads(row["scopes"])
    settings = from_row(Provider, row, scopes=None if scopes is None else tuple(scopes))
    return from_row(StoredProvider, row, settings=settings)
