"""The guests that a maintenance has *displaced*.

Such a guest is away from its pin or from a stopped guest that requires it, or beside more siblings than before.
A note says only where a guest was. Whether it is still displaced follows from the ledger, so later changes count.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.records import displaced_guests, instances, kin, rebalancing
from fleet.ledger.records.displaced_guests import Note
from fleet.ledger.records.instances import InstanceView
from fleet.model.lifecycle import InstanceState
from fleet.model.siblings import SiblingIndex
from fleet.services.tasks.planned_moves import INSTANCES_PER_READ


@dataclass(frozen=True, slots=True)
class Displaced:
    instance: InstanceView
    note: Note
    siblings: Mapping[str, str]  # their nodes, by uuid
    is_required: bool  # by a guest that is still on its former node

    @property
    def beside(self) -> list[str]:
        """The uuids of the siblings on its node."""
        return sorted(uuid for uuid, node in self.siblings.items() if node == self.instance.node)

    @property
    def has_joined_siblings(self) -> bool:
        return len(self.beside) > self.note.siblings

    def siblings_by_node(self, moved: Mapping[str, str]) -> Counter[str]:
        return Counter(moved.get(uuid, node) for uuid, node in self.siblings.items())


def notes_for_wave(db: Database, nodes: Collection[str], required_by: Mapping[str, Sequence[str]]) -> dict[str, Note]:
    """A guest that is displaced already keeps its first note, and gets new tries."""
    earlier = {guest.instance.uuid: guest.note for guest in find(db, displaced_guests.notes(db))}
    notes = {}
    for instance, siblings in _with_siblings(db, rebalancing.charged_on(db, list(nodes))):
        if instance.uuid in earlier:
            notes[instance.uuid] = replace(earlier[instance.uuid], task_ids=())
        elif instance.pin or siblings or instance.uuid in required_by:
            beside = [uuid for uuid, node in siblings.items() if node == instance.node and uuid not in earlier]
            notes[instance.uuid] = Note(
                instance.node or "", len(beside), required_by=required_by.get(instance.uuid, ())
            )
    return notes


def find(db: Database, notes: Mapping[str, Note], namespace: str | None = None) -> list[Displaced]:
    guests = (
        Displaced(guest, notes[guest.uuid], siblings, _is_required(db, notes[guest.uuid]))
        for guest, siblings in _with_siblings(db, notes, namespace)
    )
    return list(filter(_is_displaced, guests))


def is_away_from_pin(db: Database, instance: InstanceView) -> bool:
    note = displaced_guests.notes(db).get(instance.uuid) if instance.broken_pin else None
    return note is not None and note.node == instance.broken_pin


def _is_required(db: Database, note: Note) -> bool:
    return bool(note.required_by) and not rebalancing.charged_on(db, [note.node]).isdisjoint(note.required_by)


def _is_displaced(guest: Displaced) -> bool:
    if guest.instance.pin:
        return guest.instance.broken_pin == guest.note.node
    return guest.instance.node != guest.note.node and (guest.is_required or guest.has_joined_siblings)


def _with_siblings(
    db: Database, uuids: Collection[str], namespace: str | None = None
) -> Iterator[tuple[InstanceView, dict[str, str]]]:
    """Yield each placed instance with the nodes of its siblings, by uuid."""
    by_namespace = defaultdict(list)
    for page in chunks(sorted(uuids), INSTANCES_PER_READ):
        for instance in instances.listing(db, namespace, len(page), uuids=page):
            if instance.node and instance.state not in {InstanceState.DELETING, InstanceState.DELETED}:
                by_namespace[instance.namespace].append(instance)
    for name, guests in by_namespace.items():
        relatives = {relative.uuid: relative for relative in kin.of_namespace(db, name)}
        index = SiblingIndex(relatives.values())
        homes = displaced_guests.homes(db, name) if relatives else {}
        for guest in guests:
            siblings = index.of(relatives[guest.uuid]) if guest.uuid in relatives else ()
            yield guest, {uuid: homes[uuid] for uuid in siblings if uuid in homes}
