"""Registration of nodes, their create failures, and the view of a node with its sample and counters.

Registration changes only what an operator declares. It locks the capacity row first, so labels cannot change while an
admission checks placement rules.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from decimal import Decimal
from typing import Any

from sqlalchemy import Connection
from sqlalchemy.exc import IntegrityError

from fleet.ledger.capacity.gpus import NodeGpus, of_nodes
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Record, Source, Sql, each, from_row
from fleet.ledger.networks import second_names
from fleet.ledger.nodes import cordons, node_rows, samples, supplies, supply_sums
from fleet.ledger.nodes.last_samples import LastSample
from fleet.ledger.records import events
from fleet.ledger.records.requests import idempotency
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.access.actor import FLEET, Actor
from fleet.model.base.timestamps import iso
from fleet.model.capacity.resources import Amounts, Limits
from fleet.model.capacity.supply import Declarer, Supply
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.errors import InvalidRequest
from fleet.model.expected_values import Values, require_unchanged
from fleet.model.fencing.node_return import ReturnState
from fleet.model.fencing.recovery_pace import SILENCE_METRIC, missing_after_seconds
from fleet.model.hardware.gpu_inventory import name_of, profile_of
from fleet.model.hardware.gpu_report import backend_problem
from fleet.model.nodes.figures import whole_or_none
from fleet.model.nodes.node import NodeState, Scheduling
from fleet.model.scheduling.labels import LABELS_MAX

DEFAULTS: Record = {
    "labels": {},
    "region": "",
    "arch": "",
    "backend": "",
    "sleepy_pool": False,
    "max_instances": None,
    "gpu_kind": "",
}
DECLARED = (*DEFAULTS, "gpu_count", "mig_profiles", "custom_resources")

INSERT = Sql("""
    INSERT INTO nodes (name, labels, registered_at, updated_at) VALUES (:name, '{{}}', {now}, {now}) RETURNING id
""")
UPDATE = Sql(f"UPDATE nodes SET {each('# = :#', DEFAULTS)}, updated_at = {{now}} WHERE id = :id")
# A removed node has no capacity row. It gets a new one with its first sample. `worker_since` stays, because a
# charge that is older than it is never released by the comparison of the domains.
REVIVE = Sql("""
    UPDATE nodes SET state = 'created', scheduling = 'enabled', auto_cordoned = 0, token_digest = '', worker = NULL,
        create_failures = 0, consecutive_failures = 0, ranks_last_until = NULL, registered_at = {now},
        return_state = NULL, failed_at = NULL, has_failed_twice = 0, daemon_release = NULL, refused_at = NULL
    WHERE id = :id AND state = 'deleted'
""")
REINSTATE = Sql("""
    UPDATE nodes SET state = 'missing', scheduling = 'cordoned', auto_cordoned = 0, token_digest = '',
        updated_at = {now}
    WHERE id = :id
""")
DELETE_LABELS = Sql("DELETE FROM node_labels WHERE node_id = :id")
INSERT_LABEL = Sql("INSERT INTO node_labels (node_id, label, value) VALUES (:id, :label, :value)")
GPU_COUNTS = Sql(f"SELECT name FROM node_resources r WHERE node_id = :id AND {supplies.IS_GPUS}")
WORKER = Sql("SELECT id, worker FROM nodes WHERE name = :name AND state <> 'deleted'")
REPORT_WORKER = Sql("""
    UPDATE nodes SET worker = :worker, worker_since = COALESCE(worker_since, {now}), updated_at = {now} WHERE id = :id
""")
FAILING = Sql("SELECT id, ranks_last_until > {now} AS ranks_last FROM nodes WHERE ranks_last_until IS NOT NULL")
PENALTY_MINUTES_MAX = 30
# A failure during the penalty does not extend it: many creates may have been under way.
RANK_LAST = Sql(f"""
    UPDATE nodes SET ranks_last_until = {{now}} + 60000000 * CASE create_failures
            WHEN 0 THEN 1 WHEN 1 THEN 2 WHEN 2 THEN 4 WHEN 3 THEN 8 WHEN 4 THEN 16 ELSE {PENALTY_MINUTES_MAX} END,
        create_failures = create_failures + 1
    WHERE id = :id AND (ranks_last_until IS NULL OR ranks_last_until <= {{now}})
""")
COUNT_FAILURE = Sql("UPDATE nodes SET consecutive_failures = consecutive_failures + 1 WHERE id = :id")
RESET = Sql("UPDATE nodes SET create_failures = 0, consecutive_failures = 0, ranks_last_until = NULL WHERE id = :id")
STATUS = Sql("SELECT state, scheduling, consecutive_failures, ranks_last_until FROM nodes WHERE id = :id")
_SELECT = f"""
    SELECT n.id AS node_id, n.name, {each("n.#", DEFAULTS)}, n.state, n.scheduling, n.registered_at, n.worker,
        CASE WHEN n.ranks_last_until > {{now}} THEN n.ranks_last_until END AS ranks_last_until,
        CASE WHEN n.auto_cordoned THEN n.return_state END AS return_state, n.daemon_release,
        m.metrics, m.failed, m.sample_at, ({{now}} - m.sample_at) / 1e6 AS sample_age_seconds
"""
_PAGE = "WHERE n.state <> 'deleted' AND n.name > :after ORDER BY n.name LIMIT :limit"
GET = Sql(f"{_SELECT}, {node_rows.COUNTERS} FROM {node_rows.TABLES} WHERE n.name = :name")
LIST = Sql(f"{_SELECT}, {node_rows.COUNTERS} FROM {node_rows.TABLES} {_PAGE}")
NAMED = Sql(f"{_SELECT}, {node_rows.COUNTERS} FROM {node_rows.TABLES} WHERE n.name IN :names AND n.state <> 'deleted'")


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeIn:
    name: str
    declared: Mapping[str, Any] = field(default_factory=dict)  # only the given fields of `DECLARED`


@dataclass(frozen=True, slots=True, kw_only=True)
class LedgerRow:
    """A node's capacity row. With a `storage`, used and pending disk are those of the whole storage."""

    limits: Limits
    used: Amounts
    pending_memory_mb: int
    pending_disk_gb: int
    expected_demand: Decimal
    counted: bool
    sleepy_memory_mb: int = 0
    storage: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeView:
    node_id: int
    name: str
    labels: Mapping[str, str]
    region: str
    arch: str
    backend: str
    sleepy_pool: bool
    max_instances: int | None
    gpu_kind: str
    state: NodeState
    scheduling: Scheduling
    registered_at_us: int
    sample_at_us: int | None
    sample_age_seconds: Decimal | None
    metrics: Mapping[str, Any]
    failed: Mapping[str, str]
    row: LedgerRow | None  # None before the first sample
    gpus: NodeGpus = field(default_factory=NodeGpus)
    supplies: tuple[Supply, ...] = ()  # in a listing, the parts of each resource are added up
    worker: Mapping[str, Any] | None = None  # the worker's report on its hypervisor
    ranks_last_until_us: int | None = None
    return_state: ReturnState | None = None
    daemon_release: str | None = None  # see `releases.py`

    def sign_of_life_seconds(self, max_age_seconds: int) -> int:
        """Return the age up to which its sample shows that it lives. Only the reconciler can judge a short silence."""
        if self.state is NodeState.MISSING:
            return missing_after_seconds(whole_or_none(self.metrics.get(SILENCE_METRIC)), max_age_seconds)
        return max_age_seconds


def get(source: Source, name: str, *, deleted: bool = False) -> NodeView | None:
    views = _views(source, GET, name=name)
    return next((view for view in views if deleted or view.state is not NodeState.DELETED), None)


def listing(db: Database, limit: int, after: str = "") -> list[NodeView]:
    return _views(db, LIST, summed=True, limit=limit, after=after)


def named(db: Database, names: Sequence[str]) -> list[NodeView]:
    """Return those of the nodes that are registered, in the order of `names`."""
    return sorted(_views(db, NAMED, names=names), key=lambda view: names.index(view.name))


def register(db: Database, node: NodeIn, keyed: Keyed | None = None, *, by: Actor) -> tuple[NodeView, bool]:
    """Register a node, or update the given fields of a registered one. Also return whether it is new."""
    assert node.declared.keys() <= set(DECLARED), f"registration cannot declare all of {sorted(node.declared)}"

    def work(conn: Connection) -> tuple[NodeView, bool]:
        node_id, before = _lock(conn, node.name)
        if node_id is None:
            node_id = INSERT.scalar(conn, name=node.name)
        elif before is None:
            REVIVE.run(conn, id=node_id)
        view = _declare(conn, node_id, node, before, by)
        idempotency.keep(conn, keyed, {"name": node.name})
        return view, before is None

    try:
        return db.unit(work)
    except IntegrityError:
        # A concurrent request has inserted the same idempotency key or the same node.
        if keyed is not None and idempotency.find(db, keyed.namespace, keyed.key) is not None:
            raise
        return db.unit(work)


def update(
    db: Database,
    name: str,
    declared: Record,
    *,
    label_changes: Mapping[str, str | None] | None = None,
    expected: Values | None = None,
    by: Actor,
) -> NodeView | None:
    """Update a registered node. `label_changes` apply to its current labels; the value None removes a label."""

    def work(conn: Connection) -> NodeView | None:
        _, before = _lock(conn, name)
        if before is None:
            return None
        values = dict(declared)
        if label_changes:
            labels = {key: value for key, value in {**before.labels, **label_changes}.items() if value is not None}
            if len(labels) > LABELS_MAX:
                text = f"a node has at most {LABELS_MAX} labels; with these changes it would have {len(labels)}"
                raise InvalidRequest(text, errors=[{"field": "label_changes", "message": text}])
            values["labels"] = labels
        after = _declare(conn, before.node_id, NodeIn(name=name, declared=values), before, by)
        require_unchanged(expected, _declared(before), _declared(after))
        return after

    return db.unit(work)


def reinstate(db: Database, last: LastSample, config: ClusterConfig, *, by: Actor) -> None:
    """List a removed node again as it last reported, but missing and cordoned. Its old token stays void."""
    name = last.sample.node_name
    age_seconds = max(last.sample.age_seconds, Decimal(config.node_metrics_max_age_seconds))  # or it would be active

    def work(conn: Connection) -> None:
        node_id, registered = _lock(conn, name)
        if registered is not None:
            return
        REINSTATE.run(conn, id=node_id)
        for profile, total in last.gpu_totals.items():
            _declare_gpus(conn, node_id, profile, total)
        payload = {"from": str(NodeState.DELETED), "to": str(NodeState.MISSING)}
        events.record(conn, "node", name, "node state changed", payload, "warning", by=by)
        samples.publish_in(conn, replace(last.sample, age_seconds=age_seconds), config)

    db.unit(work)


def report_worker(db: Database, name: str, abilities: Record) -> bool:
    """Store a worker's report on its hypervisor if it has changed. Return False if the node is not registered."""
    worker = json.dumps(abilities, sort_keys=True)
    row = WORKER.first(db, name=name)
    if row is None:
        return False
    before = json.loads(row["worker"] or "null")

    def work(conn: Connection) -> None:
        REPORT_WORKER.run(conn, row, worker=worker)
        second_names.announce(conn, name, before or {}, abilities)

    if before != json.loads(worker):
        db.unit(work)
    return True


def failing(db: Database) -> dict[int, bool]:
    """Return the nodes whose latest create failed, by id, and whether they rank last now."""
    return {row["id"]: bool(row["ranks_last"]) for row in FAILING.all(db)}


def create_failed(db: Database, node_id: int, name: str, error: str, cordon_after: int = 0) -> None:
    """Rank a node last for 1, 2, 4, 8, 16 and then 30 minutes. Cordon it after `cordon_after` failures (0: never)."""

    def work(conn: Connection) -> bool:
        if cordon_after:
            node_rows.lock(conn, node_id)  # a cordon needs this lock, which comes before the node's own row
        COUNT_FAILURE.run(conn, id=node_id)
        begins = RANK_LAST.run(conn, id=node_id).rowcount
        row = STATUS.run(conn, id=node_id).one()
        if begins:
            payload = {"error": error, "ranks_last_until": iso(row.ranks_last_until)}
            events.record(conn, "node", name, "node ranks last after a failed create", payload, "warning", by=FLEET)
        is_enabled = row.scheduling == Scheduling.ENABLED and row.state != NodeState.DELETED
        if is_enabled and 0 < cordon_after <= row.consecutive_failures:
            payload = {"error": error, "failures": row.consecutive_failures}
            events.record(conn, "node", name, "node cordoned after failed creates", payload, "error", by=FLEET)
            cordons.cordon_automatically(conn, name)
        return True

    db.unit_once(work, lambda *_: True)  # after a lost reply, a missed failure does less harm than a false cordon


def create_worked(db: Database, node_id: int) -> None:
    db.unit(lambda conn: RESET.run(conn, id=node_id))


def _lock(conn: Connection, name: str) -> tuple[Any, NodeView | None]:
    """Lock a node. Return its id if it ever existed, and its view unless it is removed."""
    if known := samples.FIND_NODE.first(conn, name=name):
        node_rows.lock(conn, known["id"])
    node = samples.LOCK_NODE.first(conn, name=name)
    return (node["id"], get(conn, name)) if node else (None, None)


def _declare(conn: Connection, node_id: int, node: NodeIn, before: NodeView | None, by: Actor) -> NodeView:
    """Write the declared fields of a locked node, and record the event."""
    declared = node.declared
    old = DEFAULTS if before is None else _declared(before)
    values = {**old, **declared}
    UPDATE.run(conn, values, id=node_id, labels=json.dumps(values["labels"]))
    if before is None or "labels" in declared:
        DELETE_LABELS.run(conn, id=node_id)
        for label, value in values["labels"].items():
            INSERT_LABEL.run(conn, id=node_id, label=label, value=value)
    if (count := declared.get("gpu_count")) is not None:
        _declare_gpus(conn, node_id, "", count)
    if (profiles := declared.get("mig_profiles")) is not None:
        known = {profile_of(name) for name in GPU_COUNTS.scalars(conn, id=node_id)} - {""}
        for profile in sorted({*known, *profiles}):
            _declare_gpus(conn, node_id, profile, profiles.get(profile, 0))
    if changes := declared.get("custom_resources"):
        supplies.change_counts(conn, node_id, changes)

    (view,) = _views(conn, GET, name=node.name)
    has_gpus = any(pool.total for pool in view.gpus.pools.values()) or any(not gpu.missing for gpu in view.gpus.units)
    problem = backend_problem(view.backend) if has_gpus else None
    if problem and declared.keys() & {"gpu_count", "mig_profiles", "backend"}:
        raise InvalidRequest(f"backend: {problem}", errors=[{"field": "backend", "message": problem}])
    if before is None:
        events.record(conn, "node", node.name, "node registered", {"declared": dict(declared)}, by=by)
    elif new := {key: value for key, value in _declared(view).items() if value != old[key]}:
        payload = {"old": {key: old[key] for key in new}, "new": new}
        events.record(conn, "node", node.name, "node updated", payload, by=by)
    return view


def _declare_gpus(conn: Connection, node_id: int, profile: str, total: int) -> None:
    """The use stays, even above a smaller total. The empty profile means whole cards."""
    count = Supply(name_of(profile), total, declared_by=Declarer.API)
    supplies.DECLARE.run(conn, count._asdict(), node_id=node_id)


def _declared(view: NodeView) -> Record:
    totals = {profile: pool.total for profile, pool in view.gpus.counts().items()}
    return {
        **{name: getattr(view, name) for name in DEFAULTS},
        "gpu_count": totals.pop(""),
        "mig_profiles": totals,
        "custom_resources": supplies.counts_of(view.supplies),
    }


def _views(source: Source, statement: Sql, *, summed: bool = False, **values: Any) -> list[NodeView]:
    rows = statement.all(source, **values)
    node_ids = [row["node_id"] for row in rows]
    gpus = of_nodes(source, node_ids)
    read_supplies = supply_sums.of_nodes if summed else supplies.of_nodes
    node_supplies = read_supplies(source, node_ids)
    return [
        from_row(
            NodeView,
            row,
            row=node_rows.counters_of(LedgerRow, row),
            gpus=gpus[row["node_id"]],
            supplies=node_supplies.get(row["node_id"], ()),
        )
        for row in rows
    ]
