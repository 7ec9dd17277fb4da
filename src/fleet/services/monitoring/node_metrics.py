"""The metrics that have a series for each node."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from math import inf
from typing import NamedTuple

from prometheus_client.utils import floatToGoString

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import fencings, maintenance_nodes, node_figures, recovery_obstacles
from fleet.ledger.nodes.node_figures import GaugedNode
from fleet.model import capacity, pressure
from fleet.model.figures import memory_shortfall_of, whole_or_none
from fleet.model.load import NodeLoad
from fleet.model.node import NodeState, Scheduling
from fleet.model.resources import DIMENSIONS
from fleet.model.storage_pools import pool_of
from fleet.services.monitoring.metric_catalogue import CAPACITY, GAUGES

NODES_PER_READ = 500
NODE_GAUGES = [spec for spec in GAUGES if "node" in spec.labels]

_number: Callable[[float], str] = floatToGoString  # which has no annotations


class Column(NamedTuple):
    """One series of each node of a page. A node whose value is None has none."""

    name: str
    labels: Mapping[str, str]  # beside `node`
    values: Sequence[float | None]


def exposition(db: Database) -> list[bytes]:
    """Return the gauges in Prometheus's text format, in parts.

    `prometheus_client` builds two objects for each series. For 10,000 nodes that takes seconds and 90 MB.
    """
    not_fenced = set(fencings.failed_nodes(db))
    obstacles = recovery_obstacles.read(db)
    in_maintenance = maintenance_nodes.in_maintenance(db)
    parts = {
        spec.name: [f"# HELP {spec.name} {spec.meaning}\n# TYPE {spec.name} gauge\n".encode()] for spec in NODE_GAUGES
    }
    after = ""
    while nodes := node_figures.gauged(db, NODES_PER_READ, after):
        names = [node.name for node in nodes]
        for column in _columns(nodes, not_fenced):
            parts[column.name].append(_lines(column, names))
        reasons = {name: obstacle.reason for name in names if (obstacle := obstacles.of(name))}
        for reason in sorted(set(reasons.values())):
            affected = [name for name in reasons if reasons[name] == reason]
            column = Column("node_not_recoverable", {"reason": reason}, [1] * len(affected))
            parts[column.name].append(_lines(column, affected))
        present = [node for node in nodes if node.state != NodeState.MISSING]
        present_names = [node.name for node in present]
        for column in _load_columns(present):
            parts[column.name].append(_lines(column, present_names))
        for resource, by_node in node_figures.supply_sums(db, after, names[-1]).items():
            totals, used = zip(*by_node.values(), strict=True)
            for name, values in ((CAPACITY + "node_limit", totals), (CAPACITY + "node_used", used)):
                parts[name].append(_lines(Column(name, {"dimension": resource}, values), list(by_node)))
            if pool := pool_of(resource):
                # An offline pool has the limit 0, so the samples of the other nodes need no parsing.
                suspects = [node for node, (total, _) in by_node.items() if total == 0]
                offline = {node for node, pools in node_figures.offline_pools(db, suspects).items() if pool in pools}
                column = Column("node_storage_pool_offline", {"pool": pool}, [node in offline for node in by_node])
                parts[column.name].append(_lines(column, list(by_node)))
        column = Column("node_in_maintenance", {}, [name in in_maintenance for name in names])
        parts[column.name].append(_lines(column, names))
        after = names[-1]
    return [part for of_gauge in parts.values() for part in of_gauge]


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


def _columns(nodes: Sequence[GaugedNode], not_fenced: Collection[str]) -> Iterator[Column]:
    yield Column("node_resource_health", {}, [node.state != NodeState.ERROR for node in nodes])
    yield Column("node_fencing_failed", {}, [node.name in not_fenced for node in nodes])
    for state in NodeState:
        if state is not NodeState.DELETED:
            yield Column("node_state", {"state": state}, [node.state == state for node in nodes])
    for scheduling in Scheduling:
        yield Column("node_scheduling", {"scheduling": scheduling}, [node.scheduling == scheduling for node in nodes])
    for name in ("failing", "emulated", "storage_offline", "sample_age_seconds", "domain_differences"):
        yield Column(f"node_{name}", {}, [getattr(node, name) for node in nodes])
    for name in ("counted", "cpu_load_1", "cpu_schedulable"):
        yield Column(f"{CAPACITY}node_{name}", {}, [getattr(node, name) for node in nodes])
    yield Column("node_wake_risk_mb", {}, [_wake_risk_mb(node) for node in nodes])
    yield Column("node_memory_shortfall_mb", {}, [_memory_shortfall_mb(node) for node in nodes])
    expiries = [whole_or_none(node.metrics.get("certificate_expiry")) for node in nodes]
    yield Column("node_certificate_expiry_timestamp_seconds", {}, expiries)
    yield Column("node_sleepy_memory_mb", {}, _counter(nodes, "sleepy_memory_mb"))
    yield Column(CAPACITY + "node_expected_demand", {}, _counter(nodes, "expected_demand"))
    for dimension in DIMENSIONS:
        yield Column(CAPACITY + "node_limit", {"dimension": dimension}, _counter(nodes, f"limit_{dimension}"))
        yield Column(CAPACITY + "node_used", {"dimension": dimension}, _counter(nodes, f"used_{dimension}"))


def _load_columns(nodes: Sequence[GaugedNode]) -> Iterator[Column]:
    for cause, flag in pressure.FLAGS.items():
        yield Column("node_under_pressure", {"cause": cause}, [node.metrics.get(flag) is True for node in nodes])
    for name in NodeLoad._fields:
        figures = [node.metrics.get(name) for node in nodes]
        yield Column(f"node_{name}", {}, [None if whole_or_none(figure) is None else figure for figure in figures])


def _counter(nodes: Sequence[GaugedNode], name: str) -> list[float | None]:
    """A node without counters has no value. Among its counters, None is an unlimited limit."""
    values: list[float | None] = []
    for node in nodes:
        if node.counters is None:
            values.append(None)
        else:
            value = getattr(node.counters, name)
            values.append(inf if value is None else value)
    return values


def _wake_risk_mb(node: GaugedNode) -> int | None:
    if node.counters is None:
        return None
    sleepy_mb = node.counters.sleepy_memory_mb
    reserved_mb = whole_or_none(node.metrics.get("memory_reserved_mb")) if sleepy_mb else 0
    return capacity.wake_risk_mb(sleepy_mb, node.memory_available, reserved_mb)


def _memory_shortfall_mb(node: GaugedNode) -> int | None:
    if node.counters is None:
        return None
    return memory_shortfall_of(node.metrics, node.counters.used_memory_mb)
