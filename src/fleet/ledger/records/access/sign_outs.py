"""The admin ends all sessions of one person, and learns what the person keeps."""

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.records import events
from fleet.ledger.records.access import access_lock, descendants, grants, lineages, people, providers, sessions
from fleet.ledger.records.access.grant_losses import Loss
from fleet.model.access.actor import Actor
from fleet.model.access.grant import Holder
from fleet.model.access.person import Person
from fleet.model.access.session import SessionEnd, actor_of
from fleet.model.errors import Conflict, NoSuch
from fleet.names import SYSTEM


def sign_out(db: Database, named: Holder, *, with_descendants: bool, by: Actor) -> Loss:
    """`named` is an address or a subject at the present provider."""

    def work(conn: Connection) -> Loss:
        access_lock.take(conn)
        person = _only_person(conn, named)
        ended = sum(sessions.end(conn, session, SessionEnd.BY_ADMIN) for session in sessions.of_person(conn, person))
        made = descendants.find(conn, lineages.person_id(person), actor=actor_of(person, frozenset({SYSTEM})))
        about = {"person": person.name, "subject": person.subject, "sessions": ended}
        events.record(conn, "cluster", "authentication", "signed out by the admin", about, by=by)
        if with_descendants:
            descendants.delete(conn, made.keys, ancestor_name=person.name, by=by)
        remaining = [*grants.naming(conn, person), *grants.awaiting(conn, person)]
        return Loss(person=person, remaining=remaining, made=made)

    return db.unit(work)


def _only_person(conn: Connection, named: Holder) -> Person:
    provider = providers.lock(conn)
    if provider is None:
        raise NoSuch("identity_provider")
    found = people.named(conn, provider.settings.issuer, named)
    if not found:
        raise NoSuch("person")
    if len(found) > 1:
        subjects = ", ".join(person.subject for person in found)
        detail = f"several people have signed in as {named.name}; name one by its subject: {subjects}"
        raise Conflict(detail, state="several_people")
    return found[0]
