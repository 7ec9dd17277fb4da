"""Ground truth: what the ledger expects on a node, and the plan that records where a domain really is.

That plan has no guards: refusing a domain that exists would only make the counters wrong. A node that ends up over its
limit gets an error event, and so does the instance.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from sqlalchemy import Connection, Row

from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges, storages
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, SqlOfLists
from fleet.ledger.plan import AddCharge, Growth, Plan, RedirectCharge
from fleet.ledger.records import events
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange
from fleet.model.admission import Admitted
from fleet.model.lifecycle import InstanceState
from fleet.model.resources import DIMENSIONS, DimensionFigure

DESPITE_GUARD: Final = "placement recorded despite exceeding capacity guard"
RECORDED: Final = "instance placement recorded from ground truth"

ROW = Sql(f"""
    SELECT n.name, c.limit_cpus, c.limit_memory_mb, c.limit_disk_gb, c.limit_instances,
        c.used_cpus, c.used_memory_mb, c.used_instances, {storages.USED} AS used_disk_gb
    FROM scheduler_node_capacity c JOIN nodes n ON n.id = c.node_id {storages.JOIN} WHERE c.node_id = :node_id
""")
_NODES = """
    SELECT id, name, backend, state, registered_at, domain_differences,
        EXISTS (SELECT 1 FROM charges WHERE charges.node_id = nodes.id) AS is_charged
    FROM nodes WHERE state <> 'deleted'
"""
NODES = Sql(f"{_NODES} ORDER BY name")
NODE = Sql(f"{_NODES} AND id = :node_id")
REPORT = Sql("UPDATE nodes SET domain_differences = :differences WHERE id = :node_id")
# A clean-up on another node may wait for that node for days, and touches nothing here.
_ENTRIES = """
    SELECT i.uuid, i.name, i.state, i.updated_at, c.node_id, c.settled_at,
        COALESCE(c.placed_at < n.worker_since, n.backend <> 'simulated') AS predates_worker,
        JSON_EXTRACT(i.request, '$.external') IS NOT NULL
            OR EXISTS (SELECT 1 FROM charges m WHERE m.instance_uuid = i.uuid AND m.role = 'incoming')
            OR EXISTS (SELECT 1 FROM operations o WHERE o.instance_uuid = i.uuid
                AND o.state IN ('pending', 'running') AND (o.kind <> 'clean' OR o.node_id = :node_id)) AS is_exempt
    FROM instances i LEFT JOIN charges c ON c.instance_uuid = i.uuid AND c.role = 'primary'
    LEFT JOIN nodes n ON n.id = c.node_id
"""
CHARGED = Sql(f"{_ENTRIES} WHERE c.node_id = :node_id")
NAMED = SqlOfLists(_ENTRIES + " WHERE i.uuid IN ({uuids})")
INVOLVED = Sql("""
    SELECT instance_uuid FROM charges WHERE node_id = :node_id
    UNION SELECT uuid FROM instances WHERE node_id = :node_id AND state NOT IN ('deleted', 'lost')
    UNION SELECT instance_uuid FROM operations WHERE node_id = :node_id AND state IN ('pending', 'running')
""")


@dataclass(frozen=True, slots=True)
class Node:
    """A node to compare. `reported` are the differences that its last comparison left open: kinds by uuid."""

    node_id: int
    name: str
    backend: str
    state: str
    reported: Mapping[str, str]
    is_charged: bool
    registered_at_us: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """What the ledger says of one instance.

    `charged_node` None: it has no charge. `is_exempt`: it is external, or an operation or a move is open.
    `predates_worker`: its charge is older than the first report of the node's libvirt worker, so another tool may have
    made its machine.
    """

    uuid: str
    name: str
    state: InstanceState
    updated_at_us: int
    charged_node: int | None
    is_draft: bool
    predates_worker: bool
    is_exempt: bool


def nodes(db: Database, node_ids: Collection[int] | None = None) -> list[Node]:
    """Return these nodes, or all."""
    with db.read() as conn:
        rows = NODE.run(conn, node_id=min(node_ids)) if node_ids and len(node_ids) == 1 else NODES.run(conn)
        return [
            Node(
                row.id,
                row.name,
                row.backend,
                row.state,
                json.loads(row.domain_differences or "{}"),
                bool(row.is_charged),
                row.registered_at,
            )
            for row in rows
            if node_ids is None or row.id in node_ids
        ]


def entries(db: Database, node_id: int, uuids: Collection[str]) -> dict[str, Entry]:
    """Return the instances that are charged to a node, and those with these uuids."""
    with db.read() as conn:
        found = {row.uuid: _entry(row) for row in CHARGED.run(conn, node_id=node_id)}
        if others := set(uuids) - found.keys():
            found |= {row.uuid: _entry(row) for row in NAMED.run(conn, {"uuids": others}, node_id=node_id)}
    return found


def _entry(row: Row[Any]) -> Entry:
    return Entry(
        uuid=row.uuid,
        name=row.name,
        state=InstanceState(row.state),
        updated_at_us=row.updated_at,
        charged_node=row.node_id,
        is_draft=row.settled_at is None,
        predates_worker=bool(row.predates_worker),
        is_exempt=bool(row.is_exempt),
    )


def involved(db: Database, node_id: int) -> list[str]:
    """Return the instances that have a charge, their record or an open operation on a node."""
    with db.read() as conn:
        return list(INVOLVED.run(conn, node_id=node_id).scalars())


def report(db: Database, node_id: int, differences: Mapping[str, str], told: Sequence[Event] = ()) -> None:
    """Store a node's open differences, with the events of the new ones."""

    def write(conn: Connection) -> None:
        REPORT.run(conn, node_id=node_id, differences=json.dumps(differences))
        for event in told:
            events.record(conn, *event[:5])

    db.unit(write)


def record(db: Database, seen: Growth, rows: Plan) -> bool:
    """Charge an instance to the node that has its domain, together with `rows`. False: nothing was written.

    A charge on another node moves here in the same transaction, in its size. An open move is left to its operation.
    """
    held = charges.of_instance(db, seen.instance_uuid)
    if any(charge.node_id == seen.node_id or charge.role == "incoming" for charge in held):
        return False
    growth: Growth = AddCharge.of(seen, settled=True)
    if held:
        (old,) = held
        size = {"amounts": old.amounts, "held": old.amounts, "gpus": old.gpus, "sleepy": old.sleepy}
        growth = RedirectCharge.of(seen, from_node_id=old.node_id, settled=True, **size)
    about = {"node_id": seen.node_id, "previous_node_ids": [charge.node_id for charge in held], "enforce": False}
    noted = Event("instance", seen.instance_uuid, RECORDED, {**about, **growth.amounts.as_dict()}, "warning")
    moved = InstanceChange(uuid=seen.instance_uuid, node_id=seen.node_id, optional=True)
    (outcome,) = apply(db, [replace(rows, charge=growth, changes=(*rows.changes, moved), events=(*rows.events, noted))])
    if isinstance(outcome, Admitted):
        _tell_excess(db, growth)
    return isinstance(outcome, Admitted)


def _tell_excess(db: Database, seen: Growth) -> None:
    """Record as errors the dimensions in which the node holds more than its limit."""
    with db.read() as conn:
        row = ROW.run(conn, node_id=seen.node_id).mappings().first()
    if row is None:
        return
    figures = [
        DimensionFigure.of(
            name,
            limit=row[f"limit_{name}"],
            used=row[f"used_{name}"] - getattr(seen.amounts, name),
            requested=getattr(seen.amounts, name),
        )
        for name in DIMENSIONS
    ]
    if over := [figure.as_dict() for figure in figures if figure.exceeded]:
        payload = {"node": row["name"], "failing_stage": "node", "dimensions": over}
        on_instance = Event("instance", seen.instance_uuid, DESPITE_GUARD, payload, "error")
        on_node = Event("node", row["name"], DESPITE_GUARD, {**payload, "instance": seen.instance_uuid}, "error")
        apply(db, [Plan(events=(on_instance, on_node))])
