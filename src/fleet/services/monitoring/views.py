"""The capacity report of `GET /admin/resources`.

Unknown figures are null. If the counters cannot be read, the report sets `capacity_degraded` and shows the rest.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict
from typing import Any, Final, TypeVar

from sqlalchemy.exc import DBAPIError

from fleet.ledger.capacity import cluster
from fleet.ledger.checks import reconcile_history
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_figures, supply_sums
from fleet.ledger.nodes.node_figures import SampledNode
from fleet.model.base.timestamps import iso
from fleet.model.capacity import capacity
from fleet.model.capacity.resources import LOCKED_MEMORY
from fleet.model.capacity.supply import Supply, sums_of
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.custom_resources import is_custom
from fleet.model.errors import DatabaseUnavailable, InvariantViolation
from fleet.model.nodes.figures import measured_of, real_or_none, schedulable_of, whole_or_none
from fleet.model.nodes.node import NodeState, Scheduling
from fleet.model.nodes.sample import storage_problem
from fleet.placement.stages.queue_state import WAITING_MAX
from fleet.services.monitoring import hardware_map, pool_figures, verification
from fleet.telemetry import get_logger

T = TypeVar("T")
NODES_PER_READ: Final = 500
NEED_COUNTERS: Final = (
    *("cpu_committed", "cpu_committed_row_present", "cpu_limit", "cpu_available", "expected_demand"),
    *("ram_committed", "sleepy_memory_mb", "wake_risk_mb", "ram_limit", "ram_available"),
    *("disk_committed", "disk_limit", "disk_available", "instances_committed", "instances_limit"),
    *("custom_resources", "hardware_resources", "storage_pools"),
)
TOTALS: Final = ("cpu_available", "ram_available", "disk_available")
SUMMED: Final = (*TOTALS, "cpu_committed_row_present", "cpu_limit", "storage", "storage_pools")

_log = get_logger(__name__)


class ResourceReport:
    """Read all of `node_pages`, and then `summary`. The figures of 10,000 nodes at once would take 25 MB."""

    def __init__(self, db: Database, config: ClusterConfig) -> None:
        self._db = db
        self._config = config
        self._is_degraded = False
        self._hypervisors = 0
        self._eligible: list[dict[str, Any]] = []  # with the figures of `SUMMED`
        self._row_names: dict[str, str] = {}
        self._supplies: Mapping[int, Sequence[Supply]] = {}  # of the current page

    def node_pages(self) -> Iterator[dict[str, dict[str, Any]]]:
        """Yield the figures of the hypervisors by name. No page is empty."""
        after = ""
        while nodes := self._nodes_after(after):
            after = nodes[-1].name
            self._row_names |= {f"node {node.node_id}": f"node {node.name}" for node in nodes}
            page = {
                node.name: node_resources(
                    node, self._config, self._supplies.get(node.node_id, ()), degraded=self._is_degraded
                )
                for node in nodes
                if node.metrics.get("is_hypervisor") is True
            }
            self._hypervisors += len(page)
            eligible = (figures for figures in page.values() if figures["takes_instances"])
            self._eligible += [{name: figures[name] for name in SUMMED} for figures in eligible]
            if page:
                yield page

    def summary(self, *, verify: bool = False) -> dict[str, Any]:
        """Return all other fields. Without `verify`, the drift is that of the reconciler's last verification."""
        db = self._db
        cluster_figures = _or_none(lambda: cluster_capacity(db), "cluster")
        verified = _or_none(lambda: verification.now(db) if verify else verification.last(db), "drift")
        return {
            "total": dict.fromkeys(TOTALS) if self._is_degraded else _totals(self._eligible),
            "pools_available": None if self._is_degraded else _pool_totals(self._eligible),
            "nodes": {"hypervisors": self._hypervisors, "in_total": len(self._eligible)},
            "cluster": cluster_figures,
            "drift": verified
            and {
                "count": verified.body["count"],
                "differences": _with_names(verified.body["differences"], self._row_names),
                "verified_at": iso(verified.updated_at_us),
                "age_seconds": verified.age_seconds,
            },
            "last_pass": _last_pass(db, self._row_names),
            "capacity_degraded": self._is_degraded or cluster_figures is None,
        }

    def _nodes_after(self, name: str) -> list[SampledNode]:
        if not self._is_degraded:
            nodes = _or_none(lambda: self._counted_after(name), "nodes")
            if nodes is not None:
                return nodes
            self._is_degraded = True
        return node_figures.sampled(self._db, NODES_PER_READ, name, with_counters=False)

    def _counted_after(self, name: str) -> list[SampledNode]:
        nodes = node_figures.sampled(self._db, NODES_PER_READ, name)
        self._supplies = supply_sums.of_nodes(self._db, [node.node_id for node in nodes])
        return nodes


def _or_none(read: Callable[[], T], what: str) -> T | None:
    try:
        return read()
    except (DatabaseUnavailable, DBAPIError, InvariantViolation) as error:
        _log.error("capacity.unreadable", what=what, error=str(error))
        return None


def _with_names(entries: Iterable[Mapping[str, Any]], row_names: Mapping[str, str]) -> list[dict[str, Any]]:
    return [{**entry, "row": row_names.get(entry["row"], entry["row"])} for entry in entries]


def _last_pass(db: Database, row_names: Mapping[str, str]) -> dict[str, Any]:
    last = reconcile_history.last(db)
    failed = reconcile_history.last_failed(db)
    failure = failed and {
        "at": iso(failed.at_us),
        "age_seconds": failed.age_seconds,
        # SQLite's clock counts milliseconds; on a tie, report the failure.
        "since_last_good": last is None or failed.at_us >= last.at_us,
        "code": failed.code,
        "error": failed.error,
    }
    return {
        "ended_at": last and iso(last.at_us),
        "age_seconds": last and last.age_seconds,
        "duration_seconds": last and last.duration_seconds,
        "corrections": last and last.corrections,
        "corrected": _with_names(last.corrected if last else (), row_names),
        "stale": last is None or last.age_seconds > reconcile_history.STALE_SECONDS,
        "stale_after_seconds": reconcile_history.STALE_SECONDS,
        "last_failure": failure,
    }


def _totals(nodes: Sequence[Mapping[str, Any]]) -> dict[str, int | None]:
    """Sum the positive headrooms. The CPU total is null if a node has no limit."""
    unlimited = any(figures["cpu_committed_row_present"] and figures["cpu_limit"] is None for figures in nodes)
    total = {name: sum(max(0, figures[name] or 0) for figures in nodes) for name in ("cpu_available", "ram_available")}
    return {
        **total,
        "cpu_available": None if unlimited else total["cpu_available"],
        "disk_available": _space_gb((figures["storage"], figures["disk_available"] or 0) for figures in nodes),
    }


def _pool_totals(nodes: Sequence[Mapping[str, Any]]) -> dict[str, int]:
    in_pools = defaultdict(list)
    for figures in nodes:
        for name, pool in figures["storage_pools"].items():
            in_pools[name].append((pool["storage"], pool["limit_gb"] - pool["used_gb"]))
    return {name: _space_gb(headrooms) for name, headrooms in sorted(in_pools.items())}


def _space_gb(headrooms: Iterable[tuple[str | None, int]]) -> int:
    """Sum the headroom that each node has on its storage. All nodes of a shared one report the same space."""
    local_gb = 0
    shared_gb: dict[str, int] = defaultdict(int)
    for storage, headroom_gb in headrooms:
        if storage is None:
            local_gb += max(0, headroom_gb)
        else:
            shared_gb[storage] = max(shared_gb[storage], headroom_gb)
    return local_gb + sum(shared_gb.values())


def node_resources(
    node: SampledNode, config: ClusterConfig, own: Sequence[Supply] = (), *, degraded: bool = False
) -> dict[str, Any]:
    """A negative `*_available` is the amount by which the node exceeds its limit."""
    metrics = node.metrics
    row = node.counters
    locked_mb = sum(supply.used for supply in own if supply.name == LOCKED_MEMORY)
    sample = measured_of(metrics, config, locked_mb)
    reason = _ineligible_reason(node, config, degraded=degraded)
    sums = {
        name: {"limit": total, "committed": used, "available": total - used}
        for name, (total, used) in sums_of(own).items()
    }
    figures = {
        "state": node.state,
        "scheduling": node.scheduling,
        "takes_instances": reason is None,
        "takes_none_because": reason,
        "sample_age_seconds": node.sample_age_seconds,
        "cpu_max_per_instance": whole_or_none(metrics.get("cpu_max_per_instance")),
        **_cpu(node, config),
        **{f"cpu_load_{span}": real_or_none(metrics.get(f"cpu_load_{span}")) for span in (1, 5, 15)},
        "expected_demand": None if row is None else row.expected_demand,
        **_memory(node, sample, config),
        **_disk(node, sample, config),
        "storage_pools": {name: asdict(pool) for name, pool in pool_figures.of_node(own, metrics).items()},
        "instances_total": whole_or_none(metrics.get("instances_total")),
        "instances_active": whole_or_none(metrics.get("instances_active")),
        "instances_committed": 0 if row is None else row.used_instances,
        "instances_limit": None if row is None else row.limit_instances,
        "queue_waiting": whole_or_none(metrics.get("queue_waiting")),
        "custom_resources": {name: amounts for name, amounts in sums.items() if is_custom(name)},
        "hardware_resources": {name: amounts for name, amounts in sums.items() if hardware_map.is_summed(name)},
    }
    return figures | dict.fromkeys(NEED_COUNTERS) if degraded else figures


def _ineligible_reason(node: SampledNode, config: ClusterConfig, *, degraded: bool) -> str | None:
    if node.state != NodeState.ACTIVE:
        return node.state
    if node.scheduling != Scheduling.ENABLED:
        return node.scheduling
    if node.sample_age_seconds is None or node.sample_age_seconds >= config.node_metrics_max_age_seconds:
        return "stale"
    if storage_problem(node.metrics):
        return "storage_offline"
    if node.counters is None and not degraded and not config.admit_unsized_nodes:
        return "unsized"
    waiting = whole_or_none(node.metrics.get("queue_waiting"))
    return "busy" if waiting is not None and waiting > WAITING_MAX else None


def _cpu(node: SampledNode, config: ClusterConfig) -> dict[str, Any]:
    schedulable, fell_back = schedulable_of(node.metrics, config)
    foreign = whole_or_none(node.metrics.get("cpu_foreign_vcpus")) or 0
    ratio = config.cpu_overcommit_ratio
    hard_max = None if schedulable is None else capacity.limit_cpus(schedulable, ratio, foreign)
    measured = whole_or_none(node.metrics.get("cpu_total_instance_vcpus"))
    committed = 0 if node.counters is None else node.counters.used_cpus
    limit = hard_max if node.counters is None else node.counters.limit_cpus
    # The pipeline drops a node without a measured vCPU count, so its headroom is unknown.
    left = None
    if limit is not None and measured is not None:
        left = capacity.ledger_headroom(limit, capacity.charged(measured, committed))
    return {
        "cpu_schedulable": schedulable,
        "cpu_schedulable_from_fallback": fell_back,
        "cpu_hard_max": hard_max,
        "cpu_measured": measured,
        "cpu_committed": committed,
        "cpu_committed_row_present": node.counters is not None,
        "cpu_limit": None if node.counters is None else node.counters.limit_cpus,
        "cpu_available": left,
    }


def _memory(node: SampledNode, sample: capacity.Measured, config: ClusterConfig) -> dict[str, Any]:
    row = node.counters
    available = whole_or_none(node.metrics.get("memory_available"))
    actual = whole_or_none(node.metrics.get("memory_total_instance_actual"))
    reserved = sample.memory_reserved_mb
    sleepy = 0 if row is None else row.sleepy_memory_mb
    headroom = None
    if available is not None and reserved is not None:
        pending = 0 if row is None else row.pending_memory_mb
        ratio = capacity.to_milli(config.ram_overcommit_ratio)
        headroom = capacity.measured_headroom(available, reserved, pending, ratio)
    limit = None if row is None else row.limit_memory_mb
    left = None
    if limit is not None and row is not None:
        left = None if actual is None else capacity.ledger_headroom(limit, capacity.charged(actual, row.used_memory_mb))
        headroom = None if actual is None else headroom
    overcommitted_mb = None
    if sample.memory_max is not None:
        overcommitted_mb = capacity.limit_memory_mb(
            sample.memory_max,
            config.ram_overcommit_ratio,
            reserved_mb=0,
            foreign_mb=0,
            huge_pages_mb=sample.huge_pages_mb,
            locked_mb=sample.locked_mb,
        )
    return {
        "memory_reserved_mb": reserved,
        "memory_max": sample.memory_max,
        "memory_available": available,
        "ram_max_per_instance": None if available is None or reserved is None else available - reserved,
        "ram_max": overcommitted_mb,
        "ram_measured": actual,
        "ram_committed": 0 if row is None else row.used_memory_mb,
        "sleepy_memory_mb": sleepy,
        "wake_risk_mb": capacity.wake_risk_mb(sleepy, available, reserved),
        "ram_limit": limit,
        "ram_available": _smaller(left, headroom),
    }


def _disk(node: SampledNode, sample: capacity.Measured, config: ClusterConfig) -> dict[str, Any]:
    row = node.counters
    free = whole_or_none(node.metrics.get("disk_free_gb"))
    headroom = None
    if free is not None and sample.disk_reservation_gb is not None:
        pending = 0 if row is None else row.pending_disk_gb
        ratio = capacity.to_milli(config.disk_overcommit_ratio)
        reserved = math.ceil(sample.disk_reservation_gb)
        headroom = capacity.measured_headroom(free, reserved, pending, ratio)
    limit = None if row is None else row.limit_disk_gb
    ledger = None if limit is None or row is None else capacity.ledger_headroom(limit, row.used_disk_gb)
    return {
        "storage": None if row is None else row.storage or None,
        "disk_total_gb": sample.disk_total_gb,
        "disk_free_gb": free,
        "disk_reservation_gb": sample.disk_reservation_gb,
        "disk_committed": 0 if row is None else row.used_disk_gb,
        "disk_limit": limit,
        "disk_available": _smaller(ledger, headroom),
    }


def _smaller(ledger: int | None, measured: int | None) -> int | None:
    """None means unlimited for `ledger`, and unknown for `measured`."""
    if measured is None:
        return None
    return measured if ledger is None else min(ledger, measured)


def cluster_capacity(db: Database) -> dict[str, Any]:
    """A `total_*` or `left_*` of null is unlimited."""
    view = cluster.view(db)
    parts = ("total", "claimed", "claims_unused", "unclaimed_used", "overage", "left")
    figures = {f"{part}_{name}": value for part in parts for name, value in getattr(view, part).items()}
    return {**figures, "counted_nodes": view.counted_nodes}
