"""What a placement or a change of tags does to the constraints of other instances, read from committed charges.

The caller holds the lock of the instance's node. A watcher that arrives locks every node that it looks at
(`locked_rules.py`), so it is either visible here or sees the caller's instance. With `lock`, the groups that watchers
look at are locked here too: two arrivals on different nodes can break an `any_of` together.
"""

import json
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace

from sqlalchemy import Connection

from fleet.ledger.capacity import locked_rules
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.plan import AddCharge, Arrival, Growth, Rollback
from fleet.ledger.records import cluster_config, watches
from fleet.ledger.records.events import Event
from fleet.ledger.records.watches import PlacedInstance
from fleet.model.admission import Charge, RuleBroken
from fleet.model.neighbour_rules import Break
from fleet.placement.fleet_columns import NodeAttributes, NodeIndex
from fleet.placement.instances import InstanceRecord
from fleet.placement.neighbourhood import Neighbourhood

BREAKS = "instance breaks a constraint of a neighbour"
BROKEN = "constraint broken by a neighbour"
RECORDED = Sql(f"""
    SELECT payload FROM events
    WHERE object_type = 'instance' AND object_id = :uuid AND message = '{BREAKS}' AND at >= :since ORDER BY id
""")
LABELS = Sql("SELECT node_id, label, value FROM node_labels WHERE node_id IN :nodes")


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """An instance as it will be."""

    uuid: str
    namespace: str
    node_id: int
    tags: Mapping[str, str]
    before: PlacedInstance | None  # from `watches.get`; None if it is on no node yet
    with_rules: bool  # false under `AFFINITY_MATCHING=preferred`


def check(conn: Connection, growth: Growth, arrival: Arrival) -> tuple[Break, ...]:
    """Return what a growth breaks. Roll back with `RuleBroken` if its arrival may not break that."""
    uuid = growth.instance_uuid
    change = Change(
        uuid=uuid,
        namespace=growth.namespace,
        node_id=growth.node_id,
        tags=dict(arrival.tags),
        before=None if isinstance(growth, AddCharge) else watches.get(conn, uuid),
        with_rules=arrival.with_rules,
    )
    found = newly_broken(conn, change, lock=not arrival.may_break)
    breaks = tuple(broken for broken in found if broken.instance not in arrival.companions)
    for broken in breaks:
        if broken.by_arrival and not arrival.may_break:
            raise Rollback(RuleBroken(growth.node_id, f"{broken.constraint} of {broken.instance}"))
    return breaks


def left_behind(conn: Connection, stays: Charge, began_us: int) -> list[Event]:
    """Return the events for what the end of a move breaks, except those that its beginning has recorded.

    A moving instance counts on both nodes, so a neighbour can come to rely on it on either.
    """
    before = watches.get(conn, stays.instance_uuid)
    if before is None or not before.tags:
        return []
    change = Change(
        uuid=before.uuid,
        namespace=stays.namespace,
        node_id=stays.node_id,
        tags=before.tags,
        before=before,
        with_rules=cluster_config.load(conn).enforces_rules,
    )
    breaks = [broken for broken in newly_broken(conn, change, lock=False) if not broken.by_arrival]
    if not breaks:
        return []
    known = recorded(conn, before.uuid, since_us=began_us)
    return events_of(before.uuid, before.name, [broken for broken in breaks if broken not in known])


def newly_broken(conn: Connection, change: Change, *, lock: bool) -> list[Break]:
    """Call this before the change is written. With `lock`, it rolls back with `Busy` if a node of a group is locked."""
    before = change.before
    tag_sets = [change.tags] if before is None or before.tags == change.tags else [change.tags, before.tags]
    withins = {within for tags in tag_sets if tags for within in watches.withins(conn, change.namespace, tags)}
    if not withins:
        return []
    labels = [within for within in withins if within is not None]
    find_members = locked_rules.lock_groups if lock else locked_rules.members
    node_ids = {change.node_id, *find_members(conn, labels, change.node_id)}
    for left in (before.node_id, before.incoming_id) if before else ():
        if left is not None and left != change.node_id:
            node_ids |= {left, *locked_rules.members(conn, labels, left)}
    instances = {found.uuid: found for found in watches.on_nodes(conn, change.namespace, node_ids)}
    # The rest of a watcher's `any_of` may look at other groups.
    further = _areas(conn, instances.values(), tag_sets) - node_ids
    if further:
        instances |= {found.uuid: found for found in watches.on_nodes(conn, change.namespace, further)}
    if not any(found.rules for found in instances.values()):
        return []
    records = [_record(found, change) for found in instances.values()]
    neighbourhood = Neighbourhood(_node_index(conn, node_ids | further), records)
    after = InstanceRecord(uuid=change.uuid, namespace=change.namespace, node=str(change.node_id), tags=change.tags)
    return [replace(broken, name=instances[broken.instance].name) for broken in neighbourhood.newly_broken(after)]


def foreseen(db: Database, change: Change) -> list[Break]:
    """Return what a change would break, for a dry run."""
    with db.read() as conn:
        return newly_broken(conn, change, lock=False)


def events_of(uuid: str, name: str, breaks: Iterable[Break], by: str = "") -> list[Event]:
    """Return an event on both instances for each constraint that the instance `uuid` breaks."""
    found = []
    for broken in breaks:
        common = {"rule": broken.constraint, "cause": "arrival" if broken.by_arrival else "departure"}
        about_watcher = {"instance": broken.instance, "name": broken.name, **common}
        found.append(Event("instance", uuid, BREAKS, about_watcher, "warning", by))
        about_cause = {"instance": uuid, "name": name, **common}
        found.append(Event("instance", broken.instance, BROKEN, about_cause, "warning", by))
    return found


def recorded(source: Source, uuid: str, *, since_us: int = 0) -> list[Break]:
    """Return what an instance has broken, from its events."""
    payloads = map(json.loads, RECORDED.scalars(source, uuid=uuid, since=since_us))
    return [
        Break(
            instance=payload["instance"],
            constraint=payload["rule"],
            by_arrival=payload["cause"] == "arrival",
            name=payload["name"],
        )
        for payload in payloads
    ]


def _areas(conn: Connection, instances: Iterable[PlacedInstance], tag_sets: Collection[Mapping[str, str]]) -> set[int]:
    """Return the nodes that the watchers among `instances` look at, if a clause has searches of different reach."""
    labels_by_node: dict[int, set[str]] = {}
    for instance in instances:
        for clause in instance.rules.clauses if instance.rules else ():
            withins = {search.within for search in clause.searches}
            if len(withins) > 1 and any(map(clause.refers_to, tag_sets)):
                for node_id in filter(None, (instance.node_id, instance.incoming_id)):
                    labels_by_node.setdefault(node_id, set()).update(filter(None, withins))
    found: set[int] = set()
    for node_id, labels in labels_by_node.items():
        found |= {node_id, *locked_rules.members(conn, labels, node_id)}
    return found


def _node_index(conn: Connection, node_ids: Collection[int]) -> NodeIndex:
    labels: dict[int, dict[str, str]] = {node_id: {} for node_id in node_ids}
    for row in LABELS.run(conn, nodes=node_ids):
        labels[row.node_id][row.label] = row.value
    return NodeIndex(map(str, labels), labels, [NodeAttributes(labels=own) for own in labels.values()])


def _record(instance: PlacedInstance, change: Change) -> InstanceRecord:
    return InstanceRecord(
        uuid=instance.uuid,
        namespace=change.namespace,
        node=str(instance.node_id),
        incoming_node=None if instance.incoming_id is None else str(instance.incoming_id),
        tags=instance.tags,
        rules=instance.rules and instance.rules.enforced(with_rules=change.with_rules),
    )
