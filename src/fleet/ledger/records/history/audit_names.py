"""What a name means in the audit log. An instance's events have only its uuid, and a name can be used again."""

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.db.statements import Sql
from fleet.ledger.records import short_ids
from fleet.ledger.records.events import SIGN_IN_MARK, EventFilter
from fleet.ledger.records.history import event_parts, former_names
from fleet.ledger.records.instance_queries import instance_search
from fleet.model.access.reach import Reach
from fleet.model.request import is_name
from fleet.names import qualified

NAMESAKES_MAX: Final = 1000  # each of the existing instances, the deleted ones, and those that have lost the name
UUIDS_PER_READ: Final = 500

NAMES = Sql("SELECT uuid, namespace, name FROM instances WHERE uuid IN :uuids")
# The index of the actors answers this with one step for each.
ACTORS = Sql("SELECT DISTINCT actor FROM events WHERE actor > ''")


def resolved(db: Database, wanted: EventFilter) -> EventFilter:
    """Add to a user's search what its object and its author may mean."""
    wanted = replace(wanted, named_actors=_actors_named(db, wanted.by))
    reference = wanted.object_id
    if not reference:
        return wanted
    if wanted.object_type == "claim":
        return replace(wanted, object_id=short_ids.whole_id(db, "claim", reference) or reference)
    if wanted.object_type in {"", "instance"}:
        wanted = replace(wanted, named_instances=instances_named(db, reference))
    kinds = [wanted.object_type] if wanted.object_type in event_parts.KINDS else event_parts.KINDS
    namespace, slash, name = reference.partition("/")
    parts = {event_parts.part(kind, reference): None for kind in kinds}  # a group's name can have slashes
    qualified_parts = {event_parts.part(kind, name): namespace for kind in kinds if slash and is_name(namespace)}
    return replace(wanted, named_parts={**parts, **qualified_parts})


def instances_named(db: Database, reference: str) -> list[str]:
    """Return the uuids of the newest instances that are or were called `NAMESPACE/NAME`, or `NAME` in any namespace.

    If none has had the name, it may be a short id.
    """
    namespace, _, name = reference.rpartition("/")
    uuids = []
    for state in (None, "deleted"):
        selection = instance_search.selection_of(Reach.of(namespace or None), None, {"name": name, "state": state})
        uuids += [position.uuid for position in instance_search.positions(db, selection, NAMESAKES_MAX)]
    uuids += former_names.instances_named(db, namespace or None, name, NAMESAKES_MAX)
    if not uuids:
        uuid = short_ids.whole_id(db, "instance", reference)
        return [uuid] if uuid else []
    return list(dict.fromkeys(uuids))  # one may have been deleted between the reads


def _actors_named(db: Database, name: str) -> list[str]:
    """Return the keys and the people of that name who have caused an event, in any namespace."""
    if not name or name.endswith(("*", "/")):
        return []
    actors = {actor.removeprefix(SIGN_IN_MARK) for actor in ACTORS.scalars(db)}
    return sorted(actor for actor in actors if _is_called(actor, name))


def _is_called(actor: str, name: str) -> bool:
    """A person may be written without `person:`, and in either case."""
    namespace, is_person, person = actor.lower().partition("person:")
    if not is_person:
        return actor.partition("/")[2] == name
    return name.lower() in {person, f"person:{person}", f"{namespace}{person}"}


def by_uuid(db: Database, uuids: Collection[str]) -> dict[str, str]:
    """Deleted instances are included, with their last name."""
    names = {}
    for chunk in chunks(sorted(uuids), UUIDS_PER_READ):
        for row in (*former_names.LAST.all(db, uuids=chunk), *NAMES.all(db, uuids=chunk)):
            names[row["uuid"]] = qualified(row["namespace"], row["name"])
    return names
