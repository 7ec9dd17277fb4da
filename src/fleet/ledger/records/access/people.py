"""The people for whom the provider has vouched, with their address and their groups at that time."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, from_row, to_json
from fleet.ledger.records.access import grants
from fleet.model.access.grant import Grant, Holder, HolderKind, folded_email
from fleet.model.access.person import Person

STRANGERS_MAX: Final = 1000
"""Of those who never had a grant, only the latest are kept: a public provider vouches for anyone."""

STORE: Final = Sql("""
    INSERT INTO people (subject, issuer, email, group_names, had_grant, first_seen_at, last_seen_at)
    VALUES (:subject, :issuer, :email, :groups, :has_grant, {now}, {now})
    {or_update} email = :email, group_names = :groups, had_grant = had_grant OR :has_grant, last_seen_at = {now}
""")
SURPLUS_STRANGERS: Final = Sql("""
    SELECT id FROM people WHERE had_grant = 0 ORDER BY last_seen_at DESC LIMIT 10 OFFSET :kept
""")
FORGET: Final = Sql("DELETE FROM people WHERE id = :id AND had_grant = 0")
PAGE: Final = Sql("SELECT * FROM people WHERE id > :after ORDER BY id LIMIT :limit")
GET: Final = Sql("SELECT * FROM people WHERE subject = :subject AND issuer = :issuer")
ADMITTED: Final = Sql("SELECT * FROM people WHERE had_grant = 1 AND issuer = :issuer ORDER BY id")


@dataclass(frozen=True, slots=True, kw_only=True)
class KnownPerson:
    id: int
    person: Person
    first_seen_at_us: int
    last_seen_at_us: int


def record(db: Database, person: Person) -> list[Grant]:
    """Store what the provider has just said about the person. Return the grants that let the person in."""

    def work(conn: Connection) -> list[Grant]:
        grants.bind_address(conn, person)
        held = grants.of_person(conn, person)
        identity = {"subject": person.subject, "issuer": person.issuer}
        STORE.run(conn, identity, email=person.email, groups=to_json(person.groups), has_grant=bool(held))
        if not held:
            for stranger in SURPLUS_STRANGERS.all(conn, kept=STRANGERS_MAX):
                FORGET.run(conn, stranger)
        return held

    return db.unit(work)


def listing(db: Database, limit: int, after: int = 0) -> list[KnownPerson]:
    return [from_row(KnownPerson, row, person=_person_of(row)) for row in PAGE.all(db, limit=limit, after=after)]


def meant_by(conn: Connection, grant: Grant) -> list[Person]:
    """Return the known people whom the grant names, or who have the address for which it still waits."""
    if grant.subject is not None:
        rows = GET.all(conn, subject=grant.subject, issuer=grant.issuer)
    else:
        rows = ADMITTED.all(conn, issuer=grant.issuer)
    return [person for person in map(_person_of, rows) if grant.names(person) or grant.awaits(person)]


def named(conn: Connection, issuer: str, holder: Holder) -> list[Person]:
    """Return who has the subject, or has had a grant and the address. An address can move between people."""
    if holder.kind is HolderKind.SUBJECT:
        return [_person_of(row) for row in GET.all(conn, subject=holder.name, issuer=issuer)]
    admitted = map(_person_of, ADMITTED.all(conn, issuer=issuer))
    return [person for person in admitted if person.email and folded_email(person.email) == holder.name]


def _person_of(row: Mapping[str, Any]) -> Person:
    return from_row(Person, row, groups=tuple(json.loads(row["group_names"])))
