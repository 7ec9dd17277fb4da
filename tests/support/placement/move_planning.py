"""Fleets for the move planners. Each state is built from scratch, so it checks the planners' own bookkeeping."""

import random
from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from typing import Any

from fleet.model.capacity.capacity import lost_overcommit_mb
from fleet.model.capacity.resources import Amounts, Limits
from fleet.model.capacity.stock import Stock
from fleet.model.capacity.supply import Holding, Supply
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.domains.domain import MigrationEndpoint
from fleet.model.nodes.node import CapacityRow, NodeAbilities, NodeRecord
from fleet.model.request import PlacementRequest, parse_placement_request
from fleet.placement import stocks
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.instances import InstanceRecord
from fleet.placement.moves.layout import Layout, Resident
from fleet.placement.pipeline import decide_on
from fleet.placement.rules import Constraints, RuleScope
from tests.support.ledger.example_settings import EXAMPLE_CONFIG


def request_for(cpus: int, memory_mb: int, **more: Any) -> PlacementRequest:
    return parse_placement_request({"namespace": "shop", "cpus": cpus, "memory_mb": memory_mb, **more})


def disks(**sizes_gb: int) -> list[dict[str, Any]]:
    """Return a data disk for each pool, named after it."""
    return [{"name": pool, "size_gb": size_gb, "pool": pool} for pool, size_gb in sizes_gb.items()]


def pools(**offered: tuple[int, str]) -> dict[str, Any]:
    """Return the attributes of a node with these pools, each a size and a storage. The size 0 is offline."""
    supplies = tuple(Supply(f"pool/{name}", size_gb, shared=storage) for name, (size_gb, storage) in offered.items())
    offline = {name: {"offline": "it is not mounted"} for name, (size_gb, _) in offered.items() if not size_gb}
    return {"supplies": supplies, "metrics": {"storage_pools": offline}}


def random_pools(draw: random.Random) -> dict[str, tuple[int, str]]:
    """Each pool is missing, offline, local, or on one of two storages."""
    return {
        name: (draw.choice([0, 20, 30, 30, 45]), draw.choice(["", f"{name}-1", f"{name}-1", f"{name}-2"]))
        for name in ("bulk", "fast")
        if draw.random() < 0.85
    }


def random_disks(draw: random.Random) -> list[dict[str, Any]]:
    return disks(**{pool: draw.randint(2, 12) for pool in draw.sample(["default", "bulk", "fast"], draw.randint(1, 2))})


@dataclass
class World:
    nodes: list[tuple[NodeRecord, Limits]] = field(default_factory=list)
    residents: dict[str, Resident] = field(default_factory=dict)
    config: ClusterConfig = EXAMPLE_CONFIG

    def add_node(self, cpus: int, memory_mb: int, disk_gb: int = 10_000, **attributes: Any) -> str:
        name = f"n{len(self.nodes)}"
        self.nodes.append((NodeRecord(name, sample_at_us=0, **attributes), Limits(cpus, memory_mb, disk_gb)))
        return name

    def add(self, node: str, request: PlacementRequest, *, movable: bool = True) -> str:
        uuid = f"i{len(self.residents)}"
        record = InstanceRecord(
            uuid,
            request.namespace or "",
            node,
            tags=request.tags,
            amounts=request.amounts(),
            holdings=self._holdings(node, request) if request.resource_needs else (),
        )
        self.residents[uuid] = Resident(record, request, movable)
        return uuid

    def _holdings(self, node: str, request: PlacementRequest) -> tuple[Holding, ...]:
        frame = self.frame()
        stock = stocks.of_node(frame, frame.nodes.index[node])
        return stock.fit(request.resource_needs) or stock.overdraw(request.resource_needs)

    def after(self, uuid: str, node: str) -> "World":
        one = self.residents[uuid]
        counters = {
            supply.name: supply.shared for record, _ in self.nodes if record.name == node for supply in record.supplies
        }
        holdings = tuple(holding._replace(shared=counters.get(holding.name, "")) for holding in one.record.holdings)
        moved = replace(one, record=replace(one.record, node=node, holdings=holdings), movable=False)
        return replace(self, residents={**self.residents, uuid: moved})

    def rested(self, before: "World", still_resting: Collection[str] = ()) -> "World":
        """Let the instances that have moved since `before` move again."""
        residents = {
            uuid: replace(resident, movable=before.residents[uuid].movable and uuid not in still_resting)
            for uuid, resident in self.residents.items()
        }
        return replace(self, residents=residents)

    def frame(self) -> FleetColumns:
        used, disks, records = defaultdict(Amounts), defaultdict(int), []
        for one in self.residents.values():
            used[one.record.node] += one.record.amounts
        for node, _ in self.nodes:
            disks[node.storage or node.name] += used[node.name].disk_gb
        held = [(one.record.node, holding) for one in self.residents.values() for holding in one.record.holdings]
        for node, limits in self.nodes:
            use = replace(used[node.name], disk_gb=disks[node.storage or node.name])
            metrics = {
                **dict.fromkeys(("memory_reserved_mb", "disk_reservation_gb", "cpu_load_1"), 0),
                **dict.fromkeys(("cpu_schedulable", "cpu_max_per_instance"), limits.cpus),
                "is_hypervisor": True,
                "cpu_total_instance_vcpus": use.cpus,
                "memory_total_instance_actual": use.memory_mb,
                "memory_max": limits.memory_mb,
                "memory_available": limits.memory_mb - use.memory_mb,
                "disk_total_gb": limits.disk_gb,
                "disk_free_gb": limits.disk_gb - use.disk_gb,
            }
            counted = [holding for home, holding in held if holding.shared or home == node.name]
            stock = Stock(node.supplies).taking(counted, "")
            lost_mb = lost_overcommit_mb(stock.locked_mb, self.config.ram_overcommit_ratio)
            row = CapacityRow(replace(limits, memory_mb=limits.memory_mb - lost_mb), use)
            records.append(replace(node, supplies=stock.supplies, metrics={**node.metrics, **metrics}, capacity=row))
        return FleetColumns.of(records, self.config, 0, [one.record for one in self.residents.values()])

    def layout(self) -> Layout:
        return Layout(self.frame(), self.residents.values())

    def abilities(self) -> dict[str, NodeAbilities]:
        """Every node has a worker."""
        return {
            node.name: NodeAbilities(
                node_id=node_id,
                name=node.name,
                is_simulated=False,
                has_worker=True,
                storage=node.storage,
                endpoint=MigrationEndpoint(uri=node.name),
            )
            for node_id, (node, _) in enumerate(self.nodes, start=1)
        }

    def fitting(self, request: PlacementRequest) -> list[str]:
        return [f"n{at}" for at in decide_on(request, self.frame(), 0).ranked_indices]

    def broken_rules(self) -> set[tuple[str, str]]:
        frame = self.frame()
        return {
            (uuid, rule)
            for uuid, one in self.residents.items()
            if (rules := Constraints.of(one.request, ()))
            for rule in rules.violations(RuleScope(frame, "shop", uuid), frame.nodes.index[one.record.node])
        }

    def destinations(self, uuid: str) -> list[str]:
        """Return the nodes that the pipeline allows, and where the instance breaks no rule of another one."""
        if not self.residents[uuid].movable:
            return []
        body = self.residents[uuid].request.model_dump() | {"reason": "migrate", "instance": uuid}
        nodes = self.fitting(parse_placement_request(body))
        return [node for node in nodes if self.after(uuid, node).broken_rules() <= self.broken_rules()]
