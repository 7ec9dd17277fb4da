"""The roles of people and groups. A holder has at most one grant in a namespace."""

from collections.abc import Collection, Mapping
from typing import Any, Final
from uuid import uuid4

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import FreshSelect, Source, Sql, from_row
from fleet.ledger.records import events
from fleet.ledger.records.access import access_lock, providers, revocations
from fleet.ledger.records.access.revocations import Kind, Revocation
from fleet.model.access.actor import Actor
from fleet.model.access.grant import Grant, GrantState, Holder, HolderKind, folded_email
from fleet.model.access.person import Person
from fleet.model.access.rights import Rights
from fleet.model.errors import Conflict, NoSuch

# With a join, MariaDB would sort all grants for one page.
_PROVIDER_ID: Final = "(SELECT p.id FROM identity_provider p WHERE p.issuer = g.issuer)"
_SELECT: Final = f"SELECT g.*, {_PROVIDER_ID} AS provider_id FROM grants g"
GET: Final = Sql(f"{_SELECT} WHERE g.id = :id {{for_update}}")
OF_SESSION: Final = FreshSelect(f"{_SELECT} WHERE g.id = :id AND {_PROVIDER_ID} = :provider_id")
OF_HOLDER: Final = Sql(f"""
    {_SELECT} WHERE g.namespace = :namespace AND g.kind = :kind AND g.holder = :name AND g.issuer = :issuer
    {{for_update}}
""")
OF_PERSON: Final = FreshSelect(f"""
    {_SELECT} WHERE g.subject = :subject
    UNION ALL {_SELECT} WHERE g.holder IN :groups AND g.kind = '{HolderKind.GROUP}'
""")
UNBOUND: Final = Sql(f"{_SELECT} WHERE g.holder = :email AND g.kind = '{HolderKind.EMAIL}' AND g.subject IS NULL")
PAGE: Final = Sql(f"""
    {_SELECT} FORCE INDEX (ix_grants_namespace_id)
    WHERE g.namespace > :after_namespace OR (g.namespace = :after_namespace AND g.id > :after_id)
    ORDER BY g.namespace, g.id LIMIT :limit
""")
PAGE_OF_NAMESPACE: Final = Sql(f"""
    {_SELECT} FORCE INDEX (ix_grants_namespace_id)
    WHERE g.namespace = :namespace AND g.id > :after_id ORDER BY g.id LIMIT :limit
""")
COUNTS: Final = Sql("SELECT issuer, COUNT(*) AS grants FROM grants GROUP BY issuer ORDER BY issuer")
CREATED_BY: Final = Sql(f"{_SELECT} WHERE g.created_by IN :actors ORDER BY g.namespace, g.holder")
INSERT: Final = Sql("""
    INSERT INTO grants (id, issuer, kind, holder, namespace, role, tag, subject, created_at, created_by)
    VALUES (:id, :issuer, :kind, :name, :namespace, :role, :tag, :subject, {now}, :by)
""")
BIND: Final = Sql("UPDATE grants SET subject = :subject WHERE id = :id AND subject IS NULL")
DELETE: Final = Sql("DELETE FROM grants WHERE id = :id")


def listing(db: Database, namespace: str | None, limit: int, after: tuple[str, str] = ("", "")) -> list[Grant]:
    """`after` is the namespace and the id of the previous page's last grant."""
    after_namespace, after_id = after
    page = PAGE if namespace is None else PAGE_OF_NAMESPACE
    rows = page.all(db, namespace=namespace, limit=limit, after_namespace=after_namespace, after_id=after_id)
    return [_grant_of(row) for row in rows]


def count_by_issuer(db: Database) -> dict[str, int]:
    return {row["issuer"]: row["grants"] for row in COUNTS.all(db)}


def created_by(source: Source, actors: Collection[str]) -> list[Grant]:
    return [_grant_of(row) for row in CREATED_BY.all(source, actors=actors)]


def naming(source: Source, person: Person) -> list[Grant]:
    """Return the person's grants in any state."""
    rows = OF_PERSON.all(source, subject=person.subject, groups=person.groups)
    # MariaDB ignores spaces at the end of a text, so the model decides.
    return [grant for grant in map(_grant_of, rows) if grant.names(person)]


def of_person(source: Source, person: Person) -> list[Grant]:
    """Return the grants that let the person in. One to an address counts only after `people.record`."""
    return [grant for grant in naming(source, person) if grant.applies_to(person)]


def of_session(source: Source, grant_id: str, provider_id: str, person: Person) -> Grant | None:
    """Return the grant of a session, unless the grant or the provider has ended, or the person has left its group."""
    row = OF_SESSION.first(source, id=grant_id, provider_id=provider_id)
    grant = None if row is None else _grant_of(row)
    return grant if grant and grant.applies_to(person) else None


def create(db: Database, namespace: str, holder: Holder, rights: Rights, *, by: Actor) -> tuple[Grant, Grant | None]:
    """Return the holder's grant in the namespace, and the one before. They are equal if nothing has changed."""

    def work(conn: Connection) -> tuple[Grant, Grant | None]:
        if not access_lock.take(conn, namespace):
            raise NoSuch("namespace")
        provider = providers.lock(conn)
        if provider is None:
            advice = "name one with `fleet identity-provider set`"
            raise Conflict(f"a grant needs an identity provider; {advice}", state="no_provider")
        where = {"namespace": namespace, "kind": str(holder.kind), "name": holder.name}
        where["issuer"] = provider.settings.issuer
        row = OF_HOLDER.first(conn, **where)
        earlier = None if row is None else _grant_of(row)
        if earlier and earlier.rights == rights and earlier.state is GrantState.ACTIVE:
            return earlier, earlier
        subject = holder.name if holder.kind is HolderKind.SUBJECT else None
        if earlier:
            _revoke(conn, earlier)
            subject = earlier.subject
        grant_id = str(uuid4())
        INSERT.run(conn, where, id=grant_id, role=rights.role.value, tag=rights.tag_text, subject=subject, by=by)
        grant = _grant_of(GET.one(conn, id=grant_id))
        if earlier:
            before = {"former_role": earlier.rights.role, "former_tag": earlier.rights.tag_text}
            _record(conn, grant, "grant changed", by, **before)
        else:
            _record(conn, grant, "grant created", by)
        return grant, earlier

    return db.unit(work)


def lock(conn: Connection, grant_id: str) -> Grant | None:
    row = GET.first(conn, id=grant_id)
    return None if row is None else _grant_of(row)


def delete(conn: Connection, grant: Grant, *, by: Actor) -> None:
    _revoke(conn, grant)
    _record(conn, grant, "grant deleted", by)


def awaiting(source: Source, person: Person) -> list[Grant]:
    """Return the grants to the person's address that are not bound to a subject yet."""
    if person.email is None:
        return []
    unbound = map(_grant_of, UNBOUND.all(source, email=folded_email(person.email)))
    return [grant for grant in unbound if grant.awaits(person)]


def bind_address(conn: Connection, person: Person) -> None:
    """From now on, the grants to the person's address belong to the person, even if the address moves."""
    for grant in awaiting(conn, person):
        if BIND.run(conn, id=grant.id, subject=person.subject).rowcount:
            by = Actor(f"{grant.namespace}/person:{person.name}")
            _record(conn, grant, "grant bound", by, subject=person.subject)


def _revoke(conn: Connection, grant: Grant) -> None:
    DELETE.run(conn, id=grant.id)
    revocations.add(conn, [Revocation(Kind.GRANT, grant.id)])


def _record(conn: Connection, grant: Grant, message: str, by: Actor, **more: Any) -> None:
    payload = {
        "grant": grant.id,
        "group" if grant.holder.kind is HolderKind.GROUP else "person": grant.holder.name,
        "role": grant.rights.role,
        "tag": grant.rights.tag_text,
    }
    events.record(conn, "namespace", grant.namespace, message, payload | more, by=by)


def _grant_of(row: Mapping[str, Any]) -> Grant:
    state = GrantState.SUSPENDED if row["suspended"] else GrantState.ACTIVE
    return from_row(
        Grant,
        row,
        holder=Holder(HolderKind(row["kind"]), row["holder"]),
        rights=Rights.parse(row["role"], row["tag"]),
        state=GrantState.INACTIVE if row["provider_id"] is None else state,
    )
