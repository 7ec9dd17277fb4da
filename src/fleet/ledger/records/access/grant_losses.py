"""Deleting a grant, and what its holders keep: their other grants, and the keys that they have made."""

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import NamedTuple

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import access_lock, descendants, grants, lineages, people
from fleet.model.access.actor import Actor
from fleet.model.access.descendants import Descendants
from fleet.model.access.grant import Grant
from fleet.model.access.person import Person
from fleet.model.access.rights import OWNER
from fleet.model.access.session import actor_of
from fleet.names import SYSTEM


@dataclass(frozen=True, slots=True, kw_only=True)
class Loss:
    """What the end of a grant, or a sign-out by the admin, means for one person."""

    person: Person
    remaining: list[Grant]
    made: Descendants


class Deleted(NamedTuple):
    grant: Grant
    losses: list[Loss]


def delete(db: Database, grant_id: str, *, with_descendants: bool, by: Actor) -> Deleted | None:
    """Return None if the grant does not exist."""

    def work(conn: Connection) -> Deleted | None:
        access_lock.take(conn)
        grant = grants.lock(conn, grant_id)
        if grant is None:
            return None
        losses = _losses(conn, grant)
        grants.delete(conn, grant, by=by)
        for loss in losses if with_descendants else ():
            descendants.delete(conn, loss.made.keys, ancestor_name=loss.person.name, by=by)
        return Deleted(grant, losses)

    return db.unit_once(work, lambda conn, _deleted: grants.lock(conn, grant_id) is None)


def of_change(db: Database, former: Grant, successor: Grant) -> list[Loss]:
    """The result is the same whether the change has been committed, or was a dry run."""
    with db.read() as conn:
        return _losses(conn, former, successor)


def _losses(conn: Connection, ended: Grant, successor: Grant | None = None) -> list[Loss]:
    losses = []
    for person in people.meant_by(conn, ended):
        held = [*grants.naming(conn, person), *grants.awaiting(conn, person)]
        remaining = [grant for grant in held if grant.id != ended.id and grant != successor]
        made = Descendants()
        if ended.names(person):  # else the address may have been another person's
            made = _made_beyond(conn, person, ended, [*remaining, successor] if successor else remaining)
        losses.append(Loss(person=person, remaining=remaining, made=made))
    return losses


def _made_beyond(conn: Connection, person: Person, ended: Grant, remaining: Collection[Grant]) -> Descendants:
    """Return all that the person has made if no grant remains, and else what only the ended grant allowed."""
    owned = {grant.namespace for grant in remaining if grant.rights == OWNER}
    if remaining and (ended.rights != OWNER or SYSTEM in owned):
        return Descendants()
    scope = ended.namespace if remaining and ended.namespace != SYSTEM else None
    made = descendants.find(conn, lineages.person_id(person), scope, actor=actor_of(person, frozenset({SYSTEM})))
    return replace(
        made,
        keys=tuple(key for key in made.keys if key.namespace not in owned),
        grants=tuple(grant for grant in made.grants if grant.id != ended.id),
    )
