"""Samples, and the other changes of a node's limits, state and scheduling.

The first sample creates the node's capacity row. Later ones change limits, load and state, but never the use. The time
of a sample is the database's time minus the sample's age. A node that is not registered raises `NodeNotFound`.
"""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from typing import NamedTuple

from sqlalchemy import Connection

from fleet.ledger.capacity import pending, totals
from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import chunks, work_in_chunks, work_on_each
from fleet.ledger.db.statements import Batch, Record, Sql, WideSelect, each, to_json
from fleet.ledger.networks import second_names
from fleet.ledger.nodes import (
    blocks,
    fencing_order,
    gpu_refresh,
    last_samples,
    loads,
    node_certificates,
    node_rows,
    node_tokens,
    offered_hardware,
    offered_pools,
    pool_identities,
    returning,
    supplies,
)
from fleet.ledger.records import events
from fleet.model import custom_resources
from fleet.model.access.actor import FLEET, Actor
from fleet.model.capacity import capacity
from fleet.model.capacity.resources import DIMENSIONS
from fleet.model.capacity.supply import Declarer, Supply
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.errors import Conflict, DatabaseUnavailable, NodeNotFound
from fleet.model.expected_values import Values, require_unchanged
from fleet.model.fencing import recovery_pace
from fleet.model.nodes.figures import measured_of, real_or_none, whole_or_none
from fleet.model.nodes.node import LEGAL_STATES, NodeState
from fleet.model.nodes.sample import (
    GOOD_PROBES_TO_RECOVER,
    HARDWARE_PROBLEMS,
    NETWORK_PROBLEM,
    SampleIn,
    hardware_problems,
    network_problem,
    storage_problem,
)
from fleet.model.scheduling.labels import is_label
from fleet.model.storage import storage_pools
from fleet.telemetry import get_logger

REASON_CHARACTERS_MAX = 1000
PUBLISH_BATCH_MAX = 50
RESERVATION_CLAMPED = "reservation clamped"
# If one of these collectors fails, the foreign use of its dimensions is unknown.
FOREIGN_COLLECTORS = {"domains": ("cpus", "memory_mb", "disk_gb"), "disk_foreign": ("disk_gb",)}
AWAITS_COMPARISON = "node waits for a comparison of its domains"
SILENT_IN_ERROR = -1  # the `good_probes` of a node that has gone from `error` to `missing`
_log = get_logger(__name__)

_NODE = "id, name, state, scheduling, max_instances, good_probes, backend, registered_at"
FIND_NODE = Sql("SELECT id, name, state FROM nodes WHERE name = :name")
LOCK_NODE = Sql(f"SELECT {_NODE} FROM nodes WHERE name = :name {{for_update}}")
_LAST_SAMPLE = [
    f"(SELECT m.{name} FROM node_metrics m WHERE m.node_id = nodes.id) AS {name}" for name in ("metrics", "failed")
]
_HAS_DECLARED = f"""
    EXISTS (SELECT 1 FROM node_resources r WHERE r.node_id = nodes.id AND r.declared_by = '{Declarer.NODE}')
    AS has_declared"""
LOCK_WITH_SAMPLE = WideSelect(  # the subqueries lock nothing
    _NODE,
    "FROM nodes WHERE name = :name {for_update}",
    [
        *_LAST_SAMPLE,
        _HAS_DECLARED,
        *offered_hardware.COLUMNS,
        offered_pools.COLUMN,
        second_names.COLUMN,
        fencing_order.HAS_FENCING_AHEAD,
    ],
)
SET_NODE = Sql("""
    UPDATE nodes SET state = :state, good_probes = :good_probes, healthy_since = NULL, updated_at = {now}
    WHERE id = :node_id
""")
SET_SCHEDULING = Sql("""
    UPDATE nodes SET scheduling = :scheduling, auto_cordoned = (auto_cordoned AND :is_in_wave),
        return_state = CASE WHEN :is_in_wave THEN return_state END, updated_at = {now}
    WHERE id = :node_id
""")
_LIMITS = [f"limit_{name}" for name in DIMENSIONS]
_ROW = [*_LIMITS, "cpu_load_1", "cpu_schedulable", "state", "scheduling", "counted", "storage"]
INSERT_ROW = Sql(f"""
    INSERT INTO scheduler_node_capacity (node_id, {each("#", _ROW)}, sample_at, generation, updated_at,
        {each("used_#", DIMENSIONS)}, sleepy_memory_mb)
    SELECT :node_id, {each(":#", _ROW)}, {{now}} - :age_us, 1, {{now}},
        {each("COALESCE(SUM(#), 0)", DIMENSIONS)}, COALESCE(SUM(sleepy * memory_mb), 0)
    FROM charges WHERE node_id = :node_id
""")
UPDATE_ROW = node_rows.update_of(_ROW, "sample_at = {now} - :age_us,")
SET_LIMITS = node_rows.update_of(_LIMITS)
SET_ROW_STATE = node_rows.update_of(["state"])
ACTIVATE_ROW = node_rows.update_of(["state", "counted"])
SET_ROW_SCHEDULING = node_rows.update_of(["scheduling"])
_PENDING = f"pending_# = (SELECT COALESCE(SUM({pending.AMOUNT}), 0) FROM charges ch WHERE ch.node_id = c.node_id)"
SET_PENDING = Sql(f"""
    UPDATE scheduler_node_capacity AS c SET {each(_PENDING, pending.DIMENSIONS)} WHERE node_id = :node_id
""")
_WHOLE_METRICS = ("cpu_schedulable", "memory_max", "memory_available", "disk_total_gb", "disk_free_gb")
_METRICS = ("metrics", "failed", "guest_loads", "is_hypervisor", "cpu_load_1", *_WHOLE_METRICS)
UPSERT_METRICS = Sql(f"""
    INSERT INTO node_metrics (node_id, {each("#", _METRICS)}, sample_at, guest_loads_at, updated_at)
    VALUES (:node_id, {each(":#", _METRICS)}, {{now}} - :age_us, {{now}} - :age_us, {{now}})
    {{or_update}} {each("# = :#", _METRICS)}, sample_at = {{now}} - :age_us, guest_loads_at = {{now}} - :age_us,
        updated_at = {{now}}
""")
STORED = Sql("SELECT node_id, metrics, failed FROM node_metrics WHERE node_id IN :nodes")
WITH_COUNTERS = Sql(f"""
    SELECT n.id AS node_id, n.name, m.metrics, m.failed, {node_rows.COUNTERS} FROM {node_rows.TABLES}
    WHERE n.id IN :nodes AND n.state <> 'deleted' AND c.node_id IS NOT NULL AND m.node_id IS NOT NULL
""")
SIZED = Sql("SELECT node_id FROM scheduler_node_capacity ORDER BY node_id")
# A list with one element, of the node with the capacity row `c`. Only a list reads alike from both databases.
SILENCE_METRIC = f"""JSON_ARRAY((SELECT JSON_EXTRACT(m.metrics, '$.{recovery_pace.SILENCE_METRIC}')
    FROM node_metrics m WHERE m.node_id = c.node_id)) AS silence_metric"""
SILENT = Sql(f"""
    SELECT c.node_id, {{now}} - c.sample_at AS age_us, {SILENCE_METRIC} FROM scheduler_node_capacity c
    WHERE c.state IN ('active', 'error') AND c.sample_at <= {{now}} - :age_us ORDER BY c.node_id
""")
HELD_NAMED_MAX = 5
HELD = Sql("""
    SELECT c.instance_uuid, i.namespace, i.name FROM charges c LEFT JOIN instances i ON i.uuid = c.instance_uuid
    WHERE c.node_id = :node_id ORDER BY c.id LIMIT :limit
""")
_NODE_TABLES = ("scheduler_node_capacity", "node_metrics", "node_load")
DELETES = [Sql(f"DELETE FROM {table} WHERE node_id = :node_id") for table in _NODE_TABLES]


def publish(
    db: Database,
    samples: Sequence[SampleIn],
    config: ClusterConfig,
    ids: Mapping[str, int] | None = None,
    guest_loads: Mapping[str, object] | None = None,
) -> None:
    """Store samples, `PUBLISH_BATCH_MAX` in each transaction. An error discards the whole transaction.

    `ids`, by name, save a read for each node. A wrong one raises `NodeNotFound`. `guest_loads` are by name too.
    """
    packed = {name: loads.pack(report) for name, report in (guest_loads or {}).items()}
    for batch in chunks(samples, PUBLISH_BATCH_MAX):
        db.unit(partial(_publish_batch, batch=batch, config=config, ids=ids or {}, guest_loads=packed))


def publish_in(conn: Connection, sample: SampleIn, config: ClusterConfig) -> None:
    """`publish`, as a part of the caller's transaction."""
    _publish_batch(conn, [sample], config, {}, {})


def _publish_batch(
    conn: Connection,
    batch: Sequence[SampleIn],
    config: ClusterConfig,
    ids: Mapping[str, int],
    guest_loads: Mapping[str, bytes | None],
) -> None:
    unknown = "node {!r} is not registered; register it first (`fleet node register`)"
    found: list[tuple[Record, SampleIn]] = []
    for sample in batch:
        name = sample.node_name
        known = {"id": ids[name], "name": name} if name in ids else _existing(conn, name, unknown)
        found.append((known, sample))
    change = totals.TotalsChange()
    for known, sample in sorted(found, key=lambda pair: pair[0]["id"]):
        # Read the node again under the locks, or this sample could undo a cordon.
        node, row = _locked(conn, known)
        values = _store(conn, node, row, sample, config, guest_loads.get(sample.node_name))
        change.replace(row, {**row, **values} if row else node_rows.lock(conn, node["id"]))
    change.apply(conn)


def _store(
    conn: Connection,
    node: Record,
    row: Record | None,
    sample: SampleIn,
    config: ClusterConfig,
    guest_loads: bytes | None,
) -> Record:
    """Write the sample of a locked node, and return the written values."""
    if node["has_fencing_ahead"]:
        fencing_order.record_sign_of_life(conn, node["name"])
    report = gpu_refresh.GpuListing(
        cards=sample.gpus,
        slices=sample.mig_instances,
        unseen_addresses=sample.unseen_gpus,
        strict=sample.strict_gpus,
        by=FLEET,
    )
    if problems := gpu_refresh.refresh(conn, node, report):
        reasons = "; ".join(filter(None, [sample.failed.get("gpus"), *problems]))
        sample = replace(sample, failed={**sample.failed, "gpus": reasons[:REASON_CHARACTERS_MAX]})
    if problem := _declare_counts(conn, node, sample.metrics.get(custom_resources.METRIC) or {}):
        sample = replace(sample, failed={**sample.failed, custom_resources.METRIC: problem})
    locked_mb, left_out = offered_hardware.declare(conn, node, sample, config)
    if left_out:
        all_problems = [*hardware_problems(sample.metrics), *left_out]
        sample = replace(sample, metrics={**sample.metrics, HARDWARE_PROBLEMS: all_problems})
    if node["had_pools"] or sample.metrics.get(storage_pools.METRIC):
        sample = _declare_pools(conn, node, sample, config)
    if second_name := second_names.problem_of(conn, node):
        network_problems = filter(None, [network_problem(sample.metrics), second_name])
        sample = replace(sample, metrics={**sample.metrics, NETWORK_PROBLEM: "; ".join(network_problems)})
    old_metrics = json.loads(node["metrics"] or "{}")
    _record_new_problems(conn, node, sample, old_metrics)
    age_us = int(sample.age_seconds * 1_000_000)
    elapsed_us = 0 if row is None or row["age_us"] is None else row["age_us"] - age_us
    sample = loads.with_pressure(conn, sample, old_metrics, elapsed_us / 1_000_000, config, guest_loads=guest_loads)
    state, good_probes = _next_state(node, sample, config)
    is_closed = node["state"] in {NodeState.CREATED, NodeState.ERROR}
    if is_closed and state is NodeState.ACTIVE and returning.awaits_comparison(conn, node["id"]):
        state = NodeState(node["state"])
        if row is None:
            events.record(conn, "node", node["name"], AWAITS_COMPARISON, {}, "warning", by=FLEET)
    metrics = sample.metrics
    storage = metrics.get("storage")
    hypervisor = metrics.get("is_hypervisor")
    if not isinstance(storage, str) or not is_label(storage):
        # A sample without disk figures does not mean that the disks became local.
        storage = row["storage"] if row is not None and metrics.get("disk_total_gb") is None else ""
    values = {
        **_limits(measured_of(metrics, config, locked_mb), sample.failed, config, node["max_instances"], row),
        **{name: whole_or_none(metrics.get(name)) for name in _WHOLE_METRICS},
        "node_id": node["id"],
        "state": state,
        "scheduling": node["scheduling"],
        "storage": storage,
        "counted": totals.counts(state, age_us, is_hypervisor=hypervisor is True),
        "is_hypervisor": hypervisor if isinstance(hypervisor, bool) else None,
        "cpu_load_1": real_or_none(metrics.get("cpu_load_1")),
        "age_us": age_us,
        "metrics": json.dumps(metrics, separators=(",", ":"), default=str),
        "failed": to_json(sample.failed),
        "guest_loads": guest_loads,
    }
    batch = Batch(conn)
    for statement in (INSERT_ROW if row is None else UPDATE_ROW, SET_PENDING, UPSERT_METRICS):
        statement.into(batch, values)
    if (state, good_probes) != (node["state"], node["good_probes"]):
        SET_NODE.into(batch, values, good_probes=good_probes)
    if state != node["state"]:
        _record_state(batch, node, state, "error" if state is NodeState.ERROR else "info", sample.health_detail)
    batch.send()
    return values


def _next_state(node: Record, sample: SampleIn, config: ClusterConfig) -> tuple[NodeState, int]:
    """Return the node's state after a sample, and its count of successful probes since an error."""
    # A sample that is stale on arrival would make a missing node flap.
    if node["state"] == NodeState.MISSING and sample.age_seconds >= config.node_metrics_max_age_seconds:
        return NodeState.MISSING, node["good_probes"]
    if sample.healthy is False:
        return NodeState.ERROR, 0
    was_in_error = node["state"] == NodeState.ERROR or node["good_probes"] == SILENT_IN_ERROR
    good_probes = max(node["good_probes"], 0)
    if sample.healthy:
        good_probes += 1
    if was_in_error and good_probes < GOOD_PROBES_TO_RECOVER:
        return NodeState.ERROR, good_probes
    return NodeState.ACTIVE, 0


def _limits(
    measured: capacity.Measured, failed: Record, config: ClusterConfig, slots: int | None, row: Record | None
) -> Record:
    """Compute `limit_*`. A dimension that the sample could not measure keeps its limit, or starts at 0."""
    computed = capacity.node_limits(measured, config.ratios, slots)
    limits = {f"limit_{name}": limit for name, limit in computed.limits.as_dict().items()}
    unknown_foreign = (name for collector in failed for name in FOREIGN_COLLECTORS.get(collector, ()))
    for name in {*computed.unknown_dimensions, *unknown_foreign}:
        if limits[f"limit_{name}"] is not None:
            limits[f"limit_{name}"] = 0 if row is None else row[f"limit_{name}"]
    return limits


def _record_state(target: Connection | Batch, node: Record, state: NodeState, level: str, detail: Record) -> None:
    assert state in LEGAL_STATES[NodeState(node["state"])], f"a node never moves from {node['state']} to {state}"
    payload = {"from": node["state"], "to": str(state), **detail}
    events.record(target, "node", node["name"], "node state changed", payload, level, by=FLEET)


def _declare_counts(conn: Connection, node: Record, counts: Mapping[str, int]) -> str | None:
    """Take over the custom resources of the node's file, or return why the old ones stay.

    They are compared with the supplies, not with the previous sample, whose counts may have been refused.
    """
    if not counts and not node["has_declared"]:
        return None
    known = supplies.of_nodes(conn, [node["id"]]).get(node["id"], ())
    old = supplies.counts_of(supply for supply in known if supply.declared_by == Declarer.NODE)
    if counts == old:
        return None
    of_api = supplies.counts_of(supply for supply in known if supply.declared_by == Declarer.API)
    names = {*of_api, *counts}
    if len(names) > custom_resources.DECLARED_MAX:
        most = custom_resources.DECLARED_MAX
        return f"a node has at most {most} resources; with those that the API has set, there would be {len(names)}"
    supplies.declare(conn, node["id"], [Supply(name, total) for name, total in counts.items()], Declarer.NODE)
    payload = {"old": {"custom_resources": old}, "new": {"custom_resources": counts}}
    events.record(conn, "node", node["name"], "node updated", payload, by=FLEET)
    return None


def _declare_pools(conn: Connection, node: Record, sample: SampleIn, config: ClusterConfig) -> SampleIn:
    """Return the sample with all pools of the node, also those that it no longer reports."""
    earlier = storage_pools.pools_in(json.loads(node["metrics"] or "{}"))
    reported = pool_identities.checked(conn, node, earlier, storage_pools.pools_in(sample.metrics))
    why_absent = sample.failed.get(storage_pools.METRIC, offered_pools.REMOVED)
    pools = offered_pools.declare(conn, node["id"], reported, config.disk_overcommit_ratio, why_absent)
    offered_pools.record_changes(conn, node["name"], earlier, pools)
    blocks.record_addresses(conn, node["name"], earlier, pools)
    stored = {name: asdict(pool) for name, pool in pools.items()}
    return replace(sample, metrics={**sample.metrics, storage_pools.METRIC: stored})


def _record_new_problems(conn: Connection, node: Record, sample: SampleIn, old_metrics: Record) -> None:
    """Record the problems that the previous sample did not have."""
    warn = partial(events.record, conn, "node", node["name"], level="warning", by=FLEET)
    old_failed = json.loads(node["failed"] or "{}")
    if sample.failed.get("gpus") not in {None, old_failed.get("gpus")}:
        warn("gpus not taken in", {"reason": sample.failed["gpus"]})
    if not sample.metrics and (node["metrics"] is None or old_metrics):
        warn("empty metrics from database for node", {"failed": dict(sample.failed)})
    if sample.failed.keys() - old_failed.keys():
        warn("refreshing metrics for node failed", {"failed": dict(sample.failed)})
    for reason in hardware_problems(sample.metrics):
        if reason not in hardware_problems(old_metrics):
            warn("hardware not offered", {"reason": reason})
    problem = storage_problem(sample.metrics)
    if problem and problem != storage_problem(old_metrics):
        events.record(conn, "node", node["name"], "node storage offline", {"reason": problem}, "error", by=FLEET)
    elif not problem and storage_problem(old_metrics):
        events.record(conn, "node", node["name"], "node storage online", {}, "info", by=FLEET)
    problem = network_problem(sample.metrics)
    if problem and problem != network_problem(old_metrics):
        events.record(conn, "node", node["name"], "node network broken", {"reason": problem}, "error", by=FLEET)
    elif not problem and network_problem(old_metrics):
        events.record(conn, "node", node["name"], "node network repaired", {}, "info", by=FLEET)
    flags = [name for name, value in sample.metrics.items() if name.endswith("_clamped") and value]
    if clamped := [flag.removesuffix("_clamped") for flag in flags if not old_metrics.get(flag)]:
        warn(RESERVATION_CLAMPED, {name: sample.metrics.get(name) for name in clamped})


class NodeLimit(NamedTuple):
    node: str
    resource: str  # a dimension, or a pool
    used: int
    limit: int


def limits_under(db: Database, dimension: str, config: ClusterConfig) -> Iterator[NodeLimit]:
    """Compute the limits that these settings would give the nodes in a dimension. Disk includes the online pools."""
    for node_ids in chunks(SIZED.scalars(db), PUBLISH_BATCH_MAX):
        locked_mb = supplies.locked_mb(db, node_ids)
        supplied = supplies.of_nodes(db, node_ids) if dimension == "disk_gb" else {}
        for row in WITH_COUNTERS.all(db, nodes=node_ids):
            metrics = json.loads(row["metrics"])
            measured = measured_of(metrics, config, locked_mb.get(row["node_id"], 0))
            limit = _limits(measured, json.loads(row["failed"]), config, None, row)[f"limit_{dimension}"]
            if limit is not None:
                yield NodeLimit(row["name"], dimension, int(row[f"used_{dimension}"]), limit)
            pools = storage_pools.pools_in(metrics)
            for supply in supplied.get(row["node_id"], ()):
                pool = pools.get(storage_pools.pool_of(supply.name) or "")
                if pool is None or pool.offline:
                    continue
                limit_gb = pool.limit_gb(config.disk_overcommit_ratio, supply.used)
                if limit_gb is not None:
                    yield NodeLimit(row["name"], supply.name, supply.used, limit_gb)


def recompute_limits(db: Database, dimension: str, load_config: Callable[[Connection], ClusterConfig]) -> None:
    """Recompute one limit of every node from its stored sample. A locked node follows with its next sample."""
    column = f"limit_{dimension}"

    def write(conn: Connection, node_ids: Sequence[int]) -> None:
        rows = {node_id: row for node_id in node_ids if (row := node_rows.lock(conn, node_id))}
        config = load_config(conn)  # under the locks, so the later of two concurrent changes wins
        batch = Batch(conn)
        change = totals.TotalsChange()
        locked_mb = supplies.locked_mb(conn, rows)
        for sample in STORED.all(conn, nodes=rows):
            row = rows[sample["node_id"]]
            metrics = json.loads(sample["metrics"])
            pools = storage_pools.pools_in(metrics)
            if pools and dimension == "disk_gb":
                offered_pools.declare(conn, sample["node_id"], pools, config.disk_overcommit_ratio)
            measured = measured_of(metrics, config, locked_mb.get(sample["node_id"], 0))
            limit = _limits(measured, json.loads(sample["failed"]), config, None, row)[column]
            if limit != row[column]:
                SET_LIMITS.into(batch, {**row, column: limit})
                change.replace(row, {**row, column: limit})
        batch.send()
        change.apply(conn)

    with suppress(DatabaseUnavailable):  # the setting is stored, so the request has succeeded
        sized = SIZED.scalars(db)
        if work_in_chunks(sized, PUBLISH_BATCH_MAX, lambda ids: db.unit(partial(write, node_ids=ids))) == len(sized):
            return
    _log.warning("config.limits_delayed", dimension=dimension)


def set_gpus(db: Database, name: str, report: gpu_refresh.GpuListing) -> None:
    """Store a GPU report without a sample."""
    db.unit(lambda conn: gpu_refresh.refresh(conn, _locked(conn, _existing(conn, name))[0], report))


def set_scheduling(db: Database, name: str, scheduling: str, *, by: Actor) -> None:
    db.unit(lambda conn: write_scheduling(conn, name, scheduling, by))


def write_scheduling(
    conn: Connection,
    name: str,
    scheduling: str,
    by: Actor,
    *,
    is_in_wave: bool = False,
    expected: Values | None = None,
) -> None:
    """Change a node's scheduling under its lock, so that no admission commits after a cordon was confirmed."""
    node, _ = _locked(conn, _existing(conn, name))
    require_unchanged(expected, {"scheduling": node["scheduling"]}, {"scheduling": scheduling})
    SET_ROW_SCHEDULING.run(conn, scheduling=scheduling, node_id=node["id"])
    SET_SCHEDULING.run(conn, scheduling=scheduling, is_in_wave=is_in_wave, node_id=node["id"])
    if node["scheduling"] != scheduling:
        payload = {"from": node["scheduling"], "to": scheduling}
        events.record(conn, "node", name, "node scheduling changed", payload, by=by)


def mark_missing(db: Database, max_age_seconds: int, *, is_fast: bool = False) -> list[str]:
    """Mark the nodes with a stale sample as missing, and return their names. They stay in the cluster's totals.

    With `is_fast`, the shorter limit that a sample may carry applies too.
    """
    shortest_seconds = min(recovery_pace.SHORT_SILENCE_SECONDS, max_age_seconds) if is_fast else max_age_seconds
    passed_limits = {}
    for silent in SILENT.all(db, age_us=shortest_seconds * 1_000_000):
        seconds = recovery_pace.missing_after_seconds(silence_metric(silent), max_age_seconds)
        if silent["age_us"] >= seconds * 1_000_000:
            passed_limits[silent["node_id"]] = seconds

    def mark(conn: Connection, node_id: int) -> str | None:
        row = node_rows.lock(conn, node_id)
        limit_seconds = passed_limits[node_id]
        if row is None or row["age_us"] < limit_seconds * 1_000_000:
            return None
        if NodeState.MISSING not in LEGAL_STATES[NodeState(row["state"])]:
            return None
        ages = {"sample_age_seconds": round(row["age_us"] / 1_000_000), "max_age_seconds": limit_seconds}
        events.record(conn, "node", row["name"], "stale metrics from database for node", ages, "warning", by=FLEET)
        write_missing(conn, node_id, row, {})
        return str(row["name"])

    names, _ = work_on_each(list(passed_limits), lambda node_id: db.unit(partial(mark, node_id=node_id)))
    return [name for name in names if name]


def write_missing(conn: Connection, node_id: int, row: Record, detail: Record) -> None:
    """`row` is the node's locked capacity row. `detail` goes into the event."""
    SET_ROW_STATE.run(conn, node_id=node_id, state=NodeState.MISSING)
    good_probes = SILENT_IN_ERROR if row["state"] == NodeState.ERROR else 0
    SET_NODE.run(conn, node_id=node_id, state=NodeState.MISSING, good_probes=good_probes)
    _record_state(conn, row, NodeState.MISSING, "warning", detail)


def silence_metric(row: Record) -> int | None:
    """`row` has the column `SILENCE_METRIC`."""
    (value,) = json.loads(row["silence_metric"])
    return whole_or_none(value)


def open_compared(db: Database) -> None:
    """Activate the returning nodes whose wait has ended, so that they need not wait for their next sample."""

    def activate(conn: Connection, ready: Record) -> None:
        node, row = _locked(conn, _existing(conn, ready["name"]))
        if row is None or node["state"] != NodeState.CREATED or returning.awaits_comparison(conn, node["id"]):
            return
        counted = totals.counts(NodeState.ACTIVE, row["age_us"], is_hypervisor=ready["is_hypervisor"])
        ACTIVATE_ROW.run(conn, node_id=node["id"], state=NodeState.ACTIVE, counted=counted)
        SET_NODE.run(conn, node_id=node["id"], state=NodeState.ACTIVE, good_probes=0)
        _record_state(conn, node, NodeState.ACTIVE, "info", {})
        totals.update(conn, row, {**row, "counted": counted})

    for ready in returning.READY.all(db):
        with suppress(NodeNotFound):  # it was removed again
            db.unit(partial(activate, ready=ready))


def remove_node(db: Database, name: str, *, by: Actor) -> None:
    """Remove a node with its capacity. Raises `Conflict` if it still has charges."""

    def is_removed(conn: Connection, removed: Record) -> bool:
        node = LOCK_NODE.one(conn, name=name)  # it may have been registered again since
        return bool(node["state"] == NodeState.DELETED or node["registered_at"] != removed["registered_at"])

    db.unit_once(lambda conn: _remove(conn, name, by), is_removed)


def _remove(conn: Connection, name: str, by: Actor) -> Record:
    node, row = _locked(conn, _existing(conn, name))
    if held := HELD.all(conn, node_id=node["id"], limit=HELD_NAMED_MAX + 1):
        names = [
            f"{charge['namespace']}/{charge['name']}" if charge["name"] else charge["instance_uuid"] for charge in held
        ]
        listed = ", ".join(names[:HELD_NAMED_MAX]) + (" and more" if len(held) > HELD_NAMED_MAX else "")
        uuids = [charge["instance_uuid"] for charge in held]
        raise Conflict(f"node {name!r} still holds {listed}; delete them or drain the node first", instances=uuids)
    assert NodeState.DELETED in LEGAL_STATES[NodeState(node["state"])]
    last_samples.keep(conn, node, row)
    node_tokens.end_with_node(conn, name)
    ended = node_certificates.end_with_node(conn, name)
    withdrawals = (supplies.WITHDRAW_ALL, supplies.DELETE_UNUSED, gpu_refresh.WITHDRAW_ALL, gpu_refresh.DELETE_UNKEPT)
    for statement in (*DELETES, *withdrawals):  # a kept device stays kept
        statement.run(conn, node_id=node["id"])
    SET_NODE.run(conn, node_id=node["id"], state=NodeState.DELETED, good_probes=0)
    events.record(conn, "node", name, "node removed", {"state": node["state"], **ended}, by=by)
    totals.update(conn, row, None)
    return node


def _existing(conn: Connection, name: str, message: str = "no node is named {!r}") -> Record:
    node = FIND_NODE.first(conn, name=name)
    if node is None or node["state"] == NodeState.DELETED:
        raise NodeNotFound(message.format(name))
    return node


def _locked(conn: Connection, known: Record) -> tuple[Record, Record | None]:
    """Lock a node's capacity row and then its own row. Return the node with its last sample, and that row, if any."""
    batch = Batch(conn)
    node_rows.LOCK.into(batch, node_id=known["id"])
    LOCK_WITH_SAMPLE.into(batch, name=known["name"])
    capacity_row, own_row = (result.row for result in batch.send())
    node = LOCK_WITH_SAMPLE.decode(*own_row) if own_row else None
    if node is None or node["state"] == NodeState.DELETED or node["id"] != known["id"]:
        raise NodeNotFound(f"node {known['name']!r} was removed")
    if capacity_row is not None:
        return node, node_rows.LOCK.decode(*capacity_row)
    # A first sample may have been stored while we waited for the node's own row.
    return LOCK_WITH_SAMPLE.one(conn, name=known["name"]), node_rows.lock(conn, known["id"])
