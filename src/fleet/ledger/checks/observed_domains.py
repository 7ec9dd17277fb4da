"""What the ledger expects on a node, and the plan that records where a domain really is.

That plan has no guards: refusing a domain that exists would only make the counters wrong.
"""

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace

from sqlalchemy import Connection

from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges, cluster
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, to_json
from fleet.ledger.nodes import node_rows, returning, supplies
from fleet.ledger.plan import AddCharge, Growth, Plan, RedirectCharge
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import ROOT_POOL, InstanceChange
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted
from fleet.model.capacity.resources import DimensionFigure
from fleet.model.capacity.stock import Stock
from fleet.model.capacity.supply import sums_of
from fleet.model.disks import DEFAULT_POOL, Disk, disks_from_json
from fleet.model.domains.domain import ComparedNode
from fleet.model.hardware.hardware import Assignment
from fleet.model.lifecycle import InstanceState
from fleet.model.operations.operation_params import CleanParams

DESPITE_GUARD = "placement recorded despite exceeding capacity guard"
RECORDED = "instance placement recorded from ground truth"
UUIDS_PER_READ = 500

COUNTERS = Sql(f"SELECT n.name, {node_rows.COUNTERS} FROM {node_rows.TABLES} WHERE c.node_id = :node_id")
# `is_charged` makes a worker report even an empty list of domains.
NODES = Sql(f"""
    SELECT id AS node_id, name, backend, state, registered_at, domain_differences AS reported,
        EXISTS (SELECT 1 FROM charges WHERE charges.node_id = n.id)
            OR (state <> 'active' AND {returning.AWAITS_COMPARISON}) AS is_charged
    FROM nodes n WHERE state <> 'deleted' [AND id IN :ids] ORDER BY name
""")
REPORT = Sql("UPDATE nodes SET domain_differences = :differences WHERE id = :node_id")
# A clean-up on another node may wait for days, and changes nothing here, unless it puts disks back.
# A lost instance is left to its evacuation, unless a survey has found its guest on this node (`nodes/surveys.py`).
_ENTRIES = f"""
    SELECT i.uuid, i.name, i.state, i.updated_at, i.node_id AS recorded_node,
        CASE WHEN i.state IN ('running', 'stopped') AND i.origin <> 'adopted' AND COALESCE(LENGTH(i.next_size), 0) <= 2
            THEN i.disk_gb END AS disk_gb, {ROOT_POOL} AS pool,
        JSON_EXTRACT(i.request, '$.data_disks') AS stored_disks, i.unconfirmed_disks AS stored_unconfirmed,
        c.node_id AS charged_node, c.settled_at IS NULL AS is_draft, c.holdings,
        COALESCE(c.placed_at < n.worker_since, n.backend <> 'simulated') AS predates_worker,
        JSON_EXTRACT(i.request, '$.external') IS NOT NULL
            OR (i.state = 'lost' AND c.id IS NOT NULL
                AND NOT EXISTS (SELECT 1 FROM nodes r WHERE r.id = :node_id AND INSTR(r.rival_domains, i.uuid) > 0))
            OR EXISTS (SELECT 1 FROM charges m WHERE m.instance_uuid = i.uuid AND m.role = 'incoming')
            OR EXISTS (SELECT 1 FROM operations o WHERE o.instance_uuid = i.uuid
                AND o.state IN ('pending', 'running')
                AND (o.kind <> 'clean' OR o.node_id = :node_id
                    OR JSON_EXTRACT(o.params, '{CleanParams.path("put_back")}') IS NOT NULL))
            AS is_exempt
    FROM instances i LEFT JOIN charges c ON c.instance_uuid = i.uuid AND c.role = 'primary'
    LEFT JOIN nodes n ON n.id = c.node_id
"""
CHARGED = Sql(f"{_ENTRIES} WHERE c.node_id = :node_id")
UNACCOUNTED = Sql(f"{_ENTRIES} WHERE i.node_id = :node_id AND {returning.IS_UNACCOUNTED}")
NAMED = Sql(f"{_ENTRIES} WHERE i.uuid IN :uuids")
INVOLVED = Sql("""
    SELECT instance_uuid FROM charges WHERE node_id = :node_id
    UNION SELECT uuid FROM instances WHERE node_id = :node_id AND state NOT IN ('deleted', 'lost')
    UNION SELECT instance_uuid FROM operations WHERE node_id = :node_id AND state IN ('pending', 'running')
        [AND JSON_EXTRACT(params, :ignored_path) IS NULL]
""")
STRANDED = Sql("""
    SELECT o.instance_uuid AS uuid, n.id AS node_id, n.name AS node FROM operations o JOIN nodes n ON n.id = o.node_id
    WHERE o.state IN ('pending', 'running') AND n.state = 'deleted'
    UNION SELECT i.uuid, n.id, n.name FROM instances i JOIN nodes n ON n.id = i.node_id
    WHERE i.state = 'deleting' AND n.state = 'deleted'
    LIMIT :limit
""")


@dataclass(frozen=True, slots=True)
class Stranded:
    """An instance that waits for a node which was removed."""

    uuid: str
    node_id: int
    node: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ExpectedInstance:
    uuid: str
    name: str
    state: InstanceState
    updated_at_us: int
    recorded_node: int | None  # stays when the charge is released
    charged_node: int | None
    disk_gb: int | None  # None: fleet has not made the disk, or the worker follows a resize by itself
    is_draft: bool
    predates_worker: bool  # placed before the node's libvirt worker first reported, so another tool may have made it
    is_exempt: bool  # external, lost in an evacuation, moving, or with an open operation
    holdings: str | None  # as stored
    stored_disks: str | None
    stored_unconfirmed: str | None
    pool: str = DEFAULT_POOL  # of the root disk

    @property
    def data_disks(self) -> tuple[Disk, ...]:
        return disks_from_json(json.loads(self.stored_disks or "[]"))

    @property
    def unconfirmed_disks(self) -> tuple[str, ...]:
        return tuple(json.loads(self.stored_unconfirmed or "[]"))

    @property
    def hardware(self) -> Assignment:
        return Assignment.of(charges.holdings_of(self.holdings))


def nodes(db: Database, node_ids: Collection[int] | None = None) -> list[ComparedNode]:
    return NODES.load(ComparedNode, db, ids=node_ids)


def entries(db: Database, node_id: int, uuids: Collection[str]) -> dict[str, ExpectedInstance]:
    """Return the instances that are charged to a node or were lost with it, and those with these uuids."""
    found = CHARGED.load(ExpectedInstance, db, node_id=node_id)
    found += UNACCOUNTED.load(ExpectedInstance, db, node_id=node_id)
    others = set(uuids) - {entry.uuid for entry in found}
    if others:
        found += NAMED.load(ExpectedInstance, db, uuids=others, node_id=node_id)
    return {entry.uuid: entry for entry in found}


def named(db: Database, uuids: Collection[str]) -> dict[str, ExpectedInstance]:
    """Return those of these instances that the ledger knows, wherever they are."""
    ordered = sorted(uuids)
    found = []
    for start in range(0, len(ordered), UUIDS_PER_READ):
        found += NAMED.load(ExpectedInstance, db, uuids=ordered[start : start + UUIDS_PER_READ], node_id=0)
    return {entry.uuid: entry for entry in found}


def involved(db: Database, node_id: int, *, ignored_param: str | None = None) -> list[str]:
    """Return the instances that have a charge, their record or an open operation on a node.

    An operation that has `ignored_param` does not count.
    """
    return INVOLVED.scalars(db, node_id=node_id, ignored_path=ignored_param and f"$.{ignored_param}")


def stranded(db: Database, limit: int) -> list[Stranded]:
    return STRANDED.load(Stranded, db, limit=limit)


def report(db: Database, node_id: int, differences: Mapping[str, str], new_events: Sequence[Event] = ()) -> None:
    def write(conn: Connection) -> None:
        REPORT.run(conn, node_id=node_id, differences=to_json(differences))
        for event in new_events:
            event.write(conn)

    db.unit(write)


def record(db: Database, seen: Growth, rows: Plan) -> bool:
    """Charge an instance to the node that has its domain, together with `rows`. Return whether that was written.

    A charge on another node moves here, in its size and with the resources that were seen.
    An open move is left to its operation.
    """
    uuid = seen.instance_uuid
    held = charges.of_instance(db, uuid)
    if any(charge.node_id == seen.node_id or charge.role == "incoming" for charge in held):
        return False
    growth: Growth = AddCharge.of(seen, settled=True)
    if held:
        (old,) = held
        growth = RedirectCharge.of(
            seen,
            from_node_id=old.node_id,
            settled=True,
            amounts=old.amounts,
            held=old.amounts,
            gpus=old.gpus,
            sleepy=old.sleepy,
        )
    payload = {"node_id": seen.node_id, "previous_node_ids": [charge.node_id for charge in held], "enforce": False}
    event = Event("instance", uuid, RECORDED, {**payload, **growth.amounts.as_dict()}, "warning", by=FLEET)
    moved = InstanceChange(uuid=uuid, node_id=seen.node_id, optional=True)
    (outcome,) = apply(db, [replace(rows, charge=growth, changes=(*rows.changes, moved), events=(*rows.events, event))])
    if isinstance(outcome, Admitted) and (row := COUNTERS.first(db, node_id=seen.node_id)):
        figures = cluster.headroom(row, less=growth.amounts).figures(growth.amounts)
        figures += _resource_figures(db, growth)
        if over := [figure.as_dict() for figure in figures if figure.exceeded]:
            payload = {"node": row["name"], "failing_stage": "node", "dimensions": over}
            on_instance = Event("instance", uuid, DESPITE_GUARD, payload, "error", by=FLEET)
            on_node = Event("node", row["name"], DESPITE_GUARD, {**payload, "instance": uuid}, "error", by=FLEET)
            apply(db, [Plan(events=(on_instance, on_node))])
    return isinstance(outcome, Admitted)


def _resource_figures(db: Database, written: Growth) -> tuple[DimensionFigure, ...]:
    """Compare the resources of a charge with its node, as the guard would have before it was written."""
    stock = Stock(supplies.of_nodes(db, [written.node_id]).get(written.node_id, ()))
    figures = []
    for need in stock.applicable(written.resources):
        total, used = sums_of(stock.supplies_for(need)).get(need.name, (0, need.amount))
        figures.append(DimensionFigure.of(need.name, limit=total, used=used - need.amount, requested=need.amount))
    return tuple(figures)
