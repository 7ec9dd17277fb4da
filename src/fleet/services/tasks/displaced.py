"""The guests that a maintenance has *displaced*.

Such a guest is away from its pin or from a stopped guest that requires it, or beside more siblings than before.
A note says only where a guest was. Whether it is still displaced follows from the ledger, so later changes count.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.records import instances
from fleet.ledger.records.instance_queries import kin
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.task_state import displaced_guests, rebalancing
from fleet.ledger.records.task_state.displaced_guests import Note
from fleet.model.access.reach import Reach
from fleet.model.lifecycle import InstanceState
from fleet.model.scheduling.siblings import Group, SiblingIndex
from fleet.services.tasks.steps import INSTANCES_PER_READ

GroupByNode = Mapping[str, Sequence[str]]  # the sorted uuids of a `Group` on each node


@dataclass(frozen=True, slots=True)
class Displaced:
    instance: InstanceView
    note: Note
    group: GroupByNode
    is_required: bool  # by a guest that is still on its former node

    @property
    def beside(self) -> list[str]:
        """The uuids of the siblings on its node."""
        return [uuid for uuid in self.group.get(self.instance.node or "", ()) if uuid != self.instance.uuid]

    @property
    def has_joined_siblings(self) -> bool:
        return len(self.beside) > self.note.siblings

    def siblings_by_node(self, moved: Mapping[str, str]) -> Counter[str]:
        own = self.instance.uuid
        return Counter(moved.get(uuid, node) for node, uuids in self.group.items() for uuid in uuids if uuid != own)


def notes_for_wave(db: Database, nodes: Collection[str], required_by: Mapping[str, Sequence[str]]) -> dict[str, Note]:
    """A guest that is displaced already keeps its first note, and gets new tries."""
    earlier = {guest.instance.uuid: guest.note for guest in find(db, displaced_guests.notes(db))}
    notes = {}
    for instance, group in _with_groups(db, rebalancing.charged_on(db, list(nodes))):
        if instance.uuid in earlier:
            notes[instance.uuid] = replace(earlier[instance.uuid], task_ids=())
        elif instance.pin or group or instance.uuid in required_by:
            node = instance.node or ""
            beside = [uuid for uuid in group.get(node, ()) if uuid != instance.uuid and uuid not in earlier]
            notes[instance.uuid] = Note(node, len(beside), required_by=required_by.get(instance.uuid, ()))
    return notes


def find(db: Database, notes: Mapping[str, Note], namespace: str | None = None) -> list[Displaced]:
    guests = (
        Displaced(guest, notes[guest.uuid], group, _is_required(db, notes[guest.uuid]))
        for guest, group in _with_groups(db, notes, namespace)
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


def _with_groups(
    db: Database, uuids: Collection[str], namespace: str | None = None
) -> Iterator[tuple[InstanceView, GroupByNode]]:
    """Yield each placed instance with its group of siblings."""
    by_namespace = defaultdict(list)
    for page in chunks(sorted(uuids), INSTANCES_PER_READ):
        for instance in instances.listing(db, Reach.of(namespace), len(page), uuids=page):
            if instance.node and instance.state not in {InstanceState.DELETING, InstanceState.DELETED}:
                by_namespace[instance.namespace].append(instance)
    for name, guests in by_namespace.items():
        relatives = kin.of_namespace(db, name)
        index = SiblingIndex(relatives)
        homes = displaced_guests.homes(db, name) if relatives else {}
        located: dict[Group, GroupByNode] = {}
        for guest in guests:
            group = index.group_of(guest.uuid)
            if group not in located:
                located[group] = _by_node(group, homes)
            yield guest, located[group]


def _by_node(group: Group, homes: Mapping[str, str]) -> GroupByNode:
    by_node: dict[str, list[str]] = {}
    for uuid in sorted(group):
        if uuid in homes:
            by_node.setdefault(homes[uuid], []).append(uuid)
    return by_node
