"""The variants of the cluster that a back-test compares. Invalid ones raise InvalidRequest."""

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import view_rows
from fleet.model.capacity.capacity import memory_reserved_mb
from fleet.model.capacity.resources import Amounts
from fleet.model.config.cluster_config import ClusterConfig, cluster_key
from fleet.model.config.config_value import ConfigError
from fleet.model.hardware.gpu_inventory import GpuDevice, GpuInventory
from fleet.model.input_errors import invalid
from fleet.model.nodes.node import NodeRecord
from fleet.model.scheduling.backtest import AddedNodes, BacktestRequest
from fleet.model.spelling import suggestion
from fleet.placement.stage import all_strategies, cluster_strategy, strategy_named
from fleet.simulation.backtest.measurements import DAEMON_METRIC
from fleet.simulation.scenario import NodeSpec

CURRENT: Final = "current settings"
MODELLED_KEYS: Final = (
    "CPU_OVERCOMMIT_RATIO",
    "DEDICATED_SLEEPY_NODES",
    "DISK_OVERCOMMIT_RATIO",
    "INSTANCE_OVERHEAD_MB",
    "PLACEMENT_STRATEGY",
    "RAM_OVERCOMMIT_RATIO",
    "RECONCILE_INTERVAL_SECONDS",
    "SCHEDULER_CACHE_TIMEOUT",
    "SCHEDULER_DEMAND_DECAY_SECONDS",
    "SCHEDULER_DEMAND_PER_VCPU",
    "SCHEDULER_TARGET_LOAD",
    "SLEEPY_OVERCOMMIT_FACTOR",
    "SURVIVE",
)


@dataclass(frozen=True, slots=True)
class Variant:
    name: str
    config: ClusterConfig
    nodes: Sequence[NodeRecord]


def measured_nodes(db: Database) -> list[NodeRecord]:
    """Return the hypervisors that have ever published a sample, whatever their state is now."""
    nodes = (node for page in view_rows.everything(db) for node in page.records)
    return [node for node in nodes if node.metrics and node.metrics.get("is_hypervisor") is not False]


def variants_of(request: BacktestRequest, config: ClusterConfig, nodes: Sequence[NodeRecord]) -> list[Variant]:
    """The first variant is the cluster as it is."""
    if not nodes:
        raise invalid("body", "no node has published a sample, so there is nothing to place the requests on")
    cluster_strategy(config.placement_strategy)
    variants = [Variant(CURRENT, config, nodes)]
    settings = _settings(request)
    changed_config = replace(ClusterConfig.from_mapping(config.to_mapping() | settings), networks=config.networks)
    changed_nodes = [*_kept(nodes, request.without_nodes), *_added(nodes, request.add_nodes, config)]
    if not changed_nodes:
        raise invalid("without_nodes", "no node would be left")
    changes = [f"{key}={value}" for key, value in settings.items()]
    if removed := list(dict.fromkeys(request.without_nodes)):
        changes.append(f"without {' and '.join(removed) if len(removed) <= 3 else f'{len(removed)} nodes'}")
    changes += [f"add {added}" for added in request.add_nodes]
    if changes:
        variants.append(Variant(", ".join(changes), changed_config, changed_nodes))
    for strategy in sorted(all_strategies()) if request.strategies == ["all"] else dict.fromkeys(request.strategies):
        strategy_named(strategy, "strategies")
        if strategy != changed_config.placement_strategy:
            with_strategy = replace(changed_config, placement_strategy=strategy)
            variants.append(Variant(", ".join([strategy, *changes]), with_strategy, changed_nodes))
    return variants


def _settings(request: BacktestRequest) -> dict[str, str]:
    settings = {}
    for name, value in request.settings.items():
        text = str(value).lower() if isinstance(value, bool) else str(value)
        try:
            key = cluster_key(name)
            key.parse(text)
        except ConfigError as error:
            raise invalid("settings", str(error)) from None
        if key.name not in MODELLED_KEYS:
            raise invalid(
                "settings", f"{key.name} has no effect in a back-test; these have: {', '.join(MODELLED_KEYS)}"
            )
        settings[key.name] = text
    if "PLACEMENT_STRATEGY" in settings:
        strategy_named(settings["PLACEMENT_STRATEGY"], "settings")
        if request.strategies:
            raise invalid("settings", "PLACEMENT_STRATEGY contradicts the list of strategies; give only one of them")
    return settings


def _kept(nodes: Sequence[NodeRecord], without: Sequence[str]) -> list[NodeRecord]:
    names = {node.name for node in nodes}
    for name in without:
        if name not in names:
            hint = suggestion(name, names)
            raise invalid("without_nodes", f"no hypervisor with a sample is called {name}{hint}")
    removed = set(without)
    return [node for node in nodes if node.name not in removed]


def _added(nodes: Sequence[NodeRecord], groups: Sequence[AddedNodes], config: ClusterConfig) -> Iterator[NodeRecord]:
    """New nodes are of the cluster's most common kind, with local disks, no labels and the default reservations."""
    kinds = Counter((node.region, node.arch, node.backend, node.offer) for node in nodes)
    region, arch, backend, offer = kinds.most_common(1)[0][0]
    node_id = max(node.node_id for node in nodes)
    for group in groups:
        spec = NodeSpec(
            name="",
            cpus=group.cpus,
            memory_mb=group.memory_mb,
            disk_gb=group.disk_gb,
            reserved_cpus=config.node_cpu_reservation_threads,
            reserved_memory_mb=memory_reserved_mb(config.node_ram_reservation_gb, group.memory_mb).value,
            reserved_disk_gb=math.ceil(config.node_disk_reservation_gb),
        )
        for _ in range(group.count):
            node_id += 1
            name = f"added {node_id}"  # no real name has a space
            cards = tuple(GpuDevice(f"{name}/{slot}", group.gpu_kind) for slot in range(group.gpus))
            yield NodeRecord(
                name=name,
                node_id=node_id,
                region=region,
                arch=arch,
                backend=backend,
                offer=offer,
                metrics={**spec.metrics(Amounts(), 0.0, 0), DAEMON_METRIC: False},
                gpu=GpuInventory(kind=group.gpu_kind, devices=cards),
            )
