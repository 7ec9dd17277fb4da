"""The metrics that have a series for each node."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import StrEnum
from math import inf
from typing import Any, NamedTuple

from prometheus_client.utils import floatToGoString

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import fencings, gauge_columns, maintenance_nodes, node_figures, recovery_obstacles
from fleet.ledger.nodes.gauge_columns import Columns, SampleCache, where
from fleet.model.capacity import capacity
from fleet.model.capacity.resources import DIMENSIONS
from fleet.model.nodes import pressure
from fleet.model.nodes.figures import SHORTFALL_METRICS, known_figures, memory_shortfall_of, whole_or_none
from fleet.model.nodes.load import NodeLoad
from fleet.model.nodes.node import NodeState, Scheduling
from fleet.model.nodes.sample import NETWORK_PROBLEM, UNDELETABLE_POOLS
from fleet.model.storage.storage_pools import pool_of
from fleet.services.monitoring.metric_catalogue import CAPACITY, GAUGES

NODE_GAUGES = [spec for spec in GAUGES if "node" in spec.labels]
SAMPLED = frozenset(
    {*NodeLoad._fields, *pressure.FLAGS.values(), *SHORTFALL_METRICS, NETWORK_PROBLEM, UNDELETABLE_POOLS}
    | {"storage_offline", "certificate_expiry", "token_expiry", "memory_reserved_mb"}
)
"""All that the gauges read from a sample."""

# These gauges have a series only for a node whose sample has the metric.
_TROUBLES = {"node_network_broken": NETWORK_PROBLEM, "node_undeletable_leftovers": UNDELETABLE_POOLS}
_number: Callable[[float], str] = floatToGoString  # which has no annotations


class Column(NamedTuple):
    """One series of each node of a page. A node whose value is None has none."""

    name: str
    labels: Mapping[str, str]  # beside `node`
    values: Sequence[float | None]


def exposition(db: Database, samples: SampleCache | None = None) -> list[bytes]:
    """Return the gauges in Prometheus's text format, in parts.

    `prometheus_client` builds two objects for each series. For 10,000 nodes that takes seconds and 90 MB.
    """
    not_fenced = set(fencings.failed_nodes(db))
    obstacles = recovery_obstacles.read(db)
    in_maintenance = maintenance_nodes.in_maintenance(db)
    parts = {
        spec.name: [f"# HELP {spec.name} {spec.meaning}\n# TYPE {spec.name} gauge\n".encode()] for spec in NODE_GAUGES
    }

    def add(names: Sequence[str], *columns: Column) -> None:
        for column in columns:
            parts[column.name].append(_lines(column, names))

    for page in gauge_columns.pages(db, samples or SampleCache(SAMPLED)):
        nodes = page.nodes
        names = nodes["name"]
        add(names, *_state_columns(nodes))
        add(names, Column("node_fencing_failed", {}, [name in not_fenced for name in names]))
        add(names, Column("node_in_maintenance", {}, [name in in_maintenance for name in names]))
        sized = where(nodes, [counted is not None for counted in nodes["counted"]])
        add(sized["name"], *_counter_columns(sized))
        present = where(nodes, [not is_missing for is_missing in _equal(nodes["state"], NodeState.MISSING)])
        add(present["name"], *_load_columns(present["metrics"]))
        for gauge, metric in _TROUBLES.items():
            flags = [1 if metrics.get(metric) else None for metrics in present["metrics"]]
            add(present["name"], Column(gauge, {}, flags))
        reasons = {name: obstacle.reason for name in names if (obstacle := obstacles.of(name))}
        for reason in sorted(set(reasons.values())):
            affected = [name for name in reasons if reasons[name] == reason]
            add(affected, Column("node_not_recoverable", {"reason": reason}, [1] * len(affected)))
        for resource, by_node in page.supplies.items():
            add(list(by_node), *_supply_columns(db, resource, by_node))
    return [part for of_gauge in parts.values() for part in of_gauge if part]


def _lines(column: Column, nodes: Sequence[str]) -> bytes:
    """Labels are in alphabetical order. Neither they nor the names of nodes have a character that needs an escape."""
    before = "".join(f'{name}="{value}",' for name, value in column.labels.items() if name < "node")
    after = "".join(f',{name}="{value}"' for name, value in column.labels.items() if name > "node")
    start = f'{column.name}{{{before}node="'
    # Most values repeat, and most flags are the same on every node of a page.
    distinct = set(column.values)
    ends = {value: f'"{after}}} {_number(value)}\n' for value in distinct if value is not None}
    if not ends:
        return b""
    if len(distinct) == 1:
        (end,) = ends.values()
        return (start + (end + start).join(nodes) + end).encode()
    pairs = zip(nodes, column.values, strict=True)
    return "".join([f"{start}{node}{ends[value]}" for node, value in pairs if value is not None]).encode()


def _equal(values: Sequence[str], wanted: StrEnum) -> list[bool]:
    text = wanted.value  # plain strings compare faster
    return [value == text for value in values]


def _state_columns(nodes: Columns) -> Iterator[Column]:
    yield Column("node_resource_health", {}, [not in_error for in_error in _equal(nodes["state"], NodeState.ERROR)])
    for state in NodeState:
        if state is not NodeState.DELETED:
            yield Column("node_state", {"state": state}, _equal(nodes["state"], state))
    for scheduling in Scheduling:
        yield Column("node_scheduling", {"scheduling": scheduling}, _equal(nodes["scheduling"], scheduling))
    yield Column("node_failing", {}, nodes["failing"])
    yield Column("node_emulated", {}, list(map(bool, nodes["emulated"])))
    samples = zip(nodes["lacks_disk"], nodes["metrics"], strict=True)
    offline = [bool(lacks_disk and metrics.get("storage_offline")) for lacks_disk, metrics in samples]
    yield Column("node_storage_offline", {}, offline)
    for name in ("certificate_expiry", "token_expiry"):
        expiries = [whole_or_none(metrics.get(name)) for metrics in nodes["metrics"]]
        yield Column(f"node_{name}_timestamp_seconds", {}, expiries)


def _counter_columns(nodes: Columns) -> Iterator[Column]:
    yield Column("node_sample_age_seconds", {}, [age_us / 1e6 for age_us in nodes["sample_age_us"]])
    yield Column("node_domain_differences", {}, nodes["differences"])
    yield Column("node_sleepy_memory_mb", {}, nodes["sleepy_memory_mb"])
    risks = map(_wake_risk_mb, nodes["sleepy_memory_mb"], nodes["memory_available"], nodes["metrics"])
    yield Column("node_wake_risk_mb", {}, list(risks))
    yield Column(
        "node_memory_shortfall_mb", {}, list(map(memory_shortfall_of, nodes["metrics"], nodes["used_memory_mb"]))
    )
    for name in ("counted", "cpu_load_1", "cpu_schedulable", "expected_demand"):
        yield Column(f"{CAPACITY}node_{name}", {}, nodes[name])
    for dimension in DIMENSIONS:
        limits = [inf if limit is None else limit for limit in nodes[f"limit_{dimension}"]]
        yield Column(CAPACITY + "node_limit", {"dimension": dimension}, limits)
        yield Column(CAPACITY + "node_used", {"dimension": dimension}, nodes[f"used_{dimension}"])


def _load_columns(samples: Sequence[Mapping[str, Any]]) -> Iterator[Column]:
    for cause, flag in pressure.FLAGS.items():
        yield Column("node_under_pressure", {"cause": cause}, [metrics.get(flag) is True for metrics in samples])
    for name in NodeLoad._fields:
        yield Column(f"node_{name}", {}, known_figures([metrics.get(name) for metrics in samples]))


def _supply_columns(db: Database, resource: str, by_node: Mapping[str, tuple[int, int]]) -> Iterator[Column]:
    totals, used = zip(*by_node.values(), strict=True)
    yield Column(CAPACITY + "node_limit", {"dimension": resource}, totals)
    yield Column(CAPACITY + "node_used", {"dimension": resource}, used)
    if pool := pool_of(resource):
        # An offline pool has the limit 0, so the samples of the other nodes need no second look.
        suspects = [node for node, (total, _) in by_node.items() if total == 0]
        offline = {node for node, pools in node_figures.offline_pools(db, suspects).items() if pool in pools}
        yield Column("node_storage_pool_offline", {"pool": pool}, [node in offline for node in by_node])


def _wake_risk_mb(sleepy_mb: int, available_mb: int | None, metrics: Mapping[str, Any]) -> int | None:
    reserved_mb = whole_or_none(metrics.get("memory_reserved_mb")) if sleepy_mb else 0
    return capacity.wake_risk_mb(sleepy_mb, available_mb, reserved_mb)
