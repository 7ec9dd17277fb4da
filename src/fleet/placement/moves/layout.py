"""A fleet on which a planner tries moves. The stages and rules of the pipeline decide which moves are allowed."""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final

import numpy as np

from fleet.model.capacity.capacity import demand_at_admission, lost_overcommit_mb, measured_share, pending_use, to_milli
from fleet.model.capacity.supply import Holding, only_shared
from fleet.model.hardware.hardware import is_device, locked_mb_of
from fleet.model.request import PlacementRequest
from fleet.model.scheduling.neighbour_rules import NeighbourRules, Tag
from fleet.model.scheduling.rules import Operator, Resource, leaves
from fleet.model.storage.storage_pools import pool_of
from fleet.placement import stocks
from fleet.placement.columns import LEDGER_AT, SAMPLE_AT, UNKNOWN, Indexes, Ints, Mask
from fleet.placement.fleet_columns import FleetColumns, SampleColumns
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.neighbourhood import Neighbourhood
from fleet.placement.pipeline import walk_stages
from fleet.placement.query import PlacementQuery
from fleet.placement.rules import Constraints, pin_constraint, tag_searches
from fleet.placement.stage import all_stages
from fleet.placement.stages import affinity, affinity_constraints, placement_rules, sufficient_idle_disk

WITHOUT_RULES: Final = {"placement_rules": (), "affinity": None, "metadata": None}
_NOT_SHAPE: Final = {*WITHOUT_RULES, "name", "namespace", "tags", "instance"}


@dataclass(frozen=True, slots=True)
class Resident:
    """A placed instance and the request for its migration. Equal instances can share one request object."""

    record: InstanceRecord
    request: PlacementRequest
    movable: bool = True
    running: bool = True
    broken_pin: str | None = None  # the request then has this node as its only destination


@dataclass(frozen=True, slots=True)
class PlannedMove:
    instance: str
    source: str
    destination: str
    why: str
    waits: bool  # for all earlier moves, because a rule that spans nodes may rely on them
    repairs: str | None = None  # the uuid of the instance whose broken constraint is the reason for the move


class Layout:
    """Instances and nodes are given by index. `groups` numbers the sets of nodes between which guests can migrate."""

    def __init__(
        self, frame: FleetColumns, residents: Iterable[Resident], groups: Mapping[str, int] | None = None
    ) -> None:
        self.start = frame
        self.nodes = frame.nodes
        self.residents = [resident for resident in residents if resident.record.node in self.nodes.index]
        self._records = [resident.record for resident in self.residents]
        self.origin = [self.nodes.index[record.node or ""] for record in self._records]  # before all moves
        self.home = np.array(self.origin, dtype=np.intp)  # after the moves so far
        self.migrating = [at for at, record in enumerate(self._records) if record.incoming_node is not None]
        self.group = np.array([0 if groups is None else groups.get(name, -1) for name in self.nodes.names])
        self.movable = np.array([resident.movable for resident in self.residents], dtype=np.bool_)
        self.movable &= self.group[self.home] >= 0
        sizes = [tuple(record.amounts.as_dict().values()) for record in self._records]
        self.sizes = np.array(sizes, dtype=np.int64).reshape(-1, 4)  # vCPUs, memory, disk and 1
        ratio = frame.config.ram_overcommit_ratio
        for instance, record in enumerate(self._records):
            if record.holdings:
                # A lower limit takes as much headroom as more use.
                self.sizes[instance, 1] += lost_overcommit_mb(locked_mb_of(record.holdings), ratio)
                self.movable[instance] &= not any(map(is_device, record.holdings))  # a device can hold data
        self._ledger = frame.ledger.copy()
        self._sample = frame.sample.matrix.copy()
        self._stocked = frame  # only its supplies and memory limits follow the moves
        self._holdings: dict[int, tuple[Holding, ...]] = {}  # of the instances that have moved, on their new nodes
        self._frame: FleetColumns | None = frame
        self._shapes: dict[int, str] = {}
        self._queries: dict[Hashable, PlacementQuery] = {}
        self._tagged: dict[tuple[str, Tag], set[int]] = defaultdict(set)
        self._searched_with: dict[tuple[str, Tag], set[tuple[str, Tag]]] = defaultdict(set)
        self._rules: dict[int, NeighbourRules | None] = {}  # by the id of a request; preferred rules count too
        for instance, resident in enumerate(self.residents):
            for key in _tag_keys(resident.record):
                self._tagged[key].add(instance)
            searched = _searched_keys(resident)
            for key in searched:
                self._searched_with[key] |= searched
            if searched and id(resident.request) not in self._rules:
                self._rules[id(resident.request)] = NeighbourRules.of(resident.request)
        self.neighbourhood = Neighbourhood(self.nodes, map(self._with_rules, range(len(self.residents))))

    @property
    def frame(self) -> FleetColumns:
        """The fleet after the moves so far."""
        if self._frame is None:
            sample = SampleColumns(self._sample.copy(), self.start.config)
            self._ledger[LEDGER_AT["limit_memory_mb"]] = self._stocked.counter("limit_memory_mb")
            self._frame = replace(self._stocked, ledger=self._ledger.copy(), sample=sample)
        return self._frame

    def shape(self, instance: int) -> Hashable:
        """Return a key that is equal for instances with the same result of `fitting`."""
        request = self.residents[instance].request
        origin = self.origin[instance]
        if id(request) not in self._shapes:
            self._shapes[id(request)] = request.model_dump_json(exclude=_NOT_SHAPE)
        held = self._records[instance].holdings
        shared = only_shared(held) if held else ()
        return self._shapes[id(request)], self.nodes.attributes[origin].storage, self.group[origin], shared

    def fitting(self, instance: int, frame: FleetColumns) -> Mask:
        """Return the nodes that pass all stages but those for rules. The instance's own node may be among them."""
        query = self._query(instance, frame)
        query.memo.clear()
        reachable: Mask = self.group == self.group[self.origin[instance]]
        return walk_stages(all_stages(), query, frame, explain=False).left & reachable

    def optional_destinations(self, instance: int, frame: FleetColumns) -> Mask:
        """Like `fitting`, for a guest that could also stay. Such a guest does not go onto saturated disks."""
        return self.fitting(instance, frame) & ~sufficient_idle_disk.saturated(frame)

    def _query(self, instance: int, frame: FleetColumns) -> PlacementQuery:
        shape = self.shape(instance)
        query = self._queries.get(shape)
        if query is None:
            record = self.residents[instance].record
            request = self.residents[instance].request.model_copy(update={**WITHOUT_RULES, "instance": record.uuid})
            query = PlacementQuery.of(request, frame.with_instances(InstanceIndex([record])))
            query = replace(query, growth={}, source=-1)
            self._queries[shape] = query
        return query

    def within_rules(self, instance: int, nodes: Indexes) -> Indexes:
        """Keep the nodes that satisfy the instance's rules, even preferred ones, and do not lower its affinity."""
        nodes, affinity_changes = self.scored_within_rules(instance, nodes)
        return nodes[affinity_changes >= 0]

    def scored_within_rules(self, instance: int, nodes: Indexes) -> tuple[Indexes, Ints]:
        """Keep the nodes that satisfy the instance's rules, and return by how much each changes its affinity score."""
        request = self.residents[instance].request
        if not len(nodes) or not (request.placement_rules or request.affinity_spec):
            return nodes, np.zeros_like(nodes)
        frame = self.with_neighbours(self.start, self.neighbours(request) - {instance})
        query = replace(
            self._query(instance, self.start), request=request.model_copy(update={"instance": None}), memo={}
        )
        for stage in (affinity_constraints, placement_rules):
            for _, dropped in stage.drops(query, frame) or ():
                nodes = nodes[~dropped[nodes]]
        scores = affinity.score(query, frame)
        return nodes, np.zeros_like(nodes) if scores is None else scores[nodes] - scores[self.home[instance]]

    def broken(self, instance: int, *, with_rules: bool = True) -> list[str]:
        """Return the instance's constraints that do not hold after the moves so far."""
        resident = self.residents[instance]
        record = self._records[instance]
        pin = resident.broken_pin
        broken = [pin_constraint(pin)] if pin and pin not in record.nodes() else []
        constraints = Constraints.of(resident.request, () if with_rules else ("placement_rules",))
        if constraints is not None:
            broken += self.neighbourhood.violations(record, constraints, int(self.home[instance]))
        return broken

    def with_broken_constraints(self) -> list[int]:
        return [instance for instance in range(len(self.residents)) if self.broken(instance)]

    def intruders(self, instance: int) -> dict[int, Mask]:
        """Return the neighbours that are too close to the instance, each with the nodes that are too close."""
        request = self.residents[instance].request
        namespace = self._records[instance].namespace
        home = self.home[instance : instance + 1]
        spec = request.affinity_spec
        avoided: list[tuple[set[Tag], str | None]] = [
            (set(rule.tags.items()), rule.within)
            for rule in leaves(request.placement_rules)
            if rule.resource is Resource.VIRTUAL_MACHINE and rule.operator is not Operator.HAS
        ]
        avoided += [({(entry.key, entry.value)}, None) for entry in (spec.require_without if spec else ())]
        found: dict[int, Mask] = {}
        for tags, within in avoided:
            reach = self.start.mask(home) if within is None else self.nodes.labelled(within).groups_of(home)
            for other in sorted(set.intersection(*(self._tagged[namespace, tag] for tag in tags)) - {instance}):
                if reach[self.home[other]]:
                    found[other] = reach | found.get(other, reach)
        return found

    def disturbs(self, instance: int, to: int) -> bool:
        """Return whether the move would break a rule of another instance that holds now."""
        record = self._records[instance]
        return bool(record.tags and self.neighbourhood.newly_broken(replace(record, node=self.nodes.names[to])))

    def ties(self, instance: int, to: int) -> set[Hashable]:
        """Return the tags and storages through which a move that was made can affect moves between other nodes."""
        searched = (self._searched_with.get(key, ()) for key in _tag_keys(self._records[instance]))
        storages = {
            self.nodes.attributes[at].storage for at in (self.origin[instance], to) if self.copies_disk(instance, to)
        }
        before = self._records[instance].holdings
        storages |= {holding.shared for holding in set(before) ^ set(self._holdings.get(instance, before))}
        return set[Hashable](filter(None, storages)).union(_searched_keys(self.residents[instance]), *searched)

    def neighbours(self, request: PlacementRequest) -> set[int]:
        """Return the instances that the request's rules and affinity refer to."""
        namespace = request.namespace or ""
        found: set[int] = set()
        for tags in tag_searches(request):
            found |= set.intersection(*(self._tagged[namespace, tag] for tag in tags))
        return found

    def around_watchers(self, request: PlacementRequest) -> set[int]:
        """Return the instances whose constraints refer to the request's tags, and all that they refer to."""
        new = InstanceRecord("", request.namespace or "", tags=request.tags)
        uuids = {watcher.uuid for watcher in self.neighbourhood.watchers(new)}
        watchers = {instance for instance, record in enumerate(self._records) if record.uuid in uuids}
        requests = {id(self.residents[instance].request): self.residents[instance].request for instance in watchers}
        return watchers.union(*map(self.neighbours, requests.values()))

    def with_neighbours(self, frame: FleetColumns, neighbours: Iterable[int]) -> FleetColumns:
        return frame.with_instances(InstanceIndex(map(self._with_rules, neighbours)))

    def footprint(self, instance: int) -> tuple[int, int]:
        """Estimate the measured memory and disk that the instance frees. Nodes report only totals."""
        frame = self.start
        at = self.origin[instance]
        size = self._records[instance].amounts
        sample = frame.sample
        memory = frame.offered_memory[at] - frame.measured_memory[at]
        disk = sample.column("disk_total_gb")[at] - sample.disk_reserved[at] - frame.measured_disk[at]
        disk -= max(0, sample.column("disk_foreign_gb")[at])
        memory_mb = measured_share(size.memory_mb, int(frame.used[1, at]), int(memory))
        disk_gb = measured_share(size.disk_gb, int(frame.used[2, at]), int(disk))
        return memory_mb if self.residents[instance].running else 0, disk_gb

    def arrival(self, instance: int) -> tuple[int, int]:
        """Estimate what it takes from a destination, where it counts first as pending and then as measured."""
        size = self._records[instance].amounts
        config = self.start.config
        (memory_mb, disk_gb) = self.footprint(instance)
        return (
            max(memory_mb, pending_use(size.memory_mb, to_milli(config.ram_overcommit_ratio))),
            max(disk_gb, pending_use(size.disk_gb, to_milli(config.disk_overcommit_ratio))),
        )

    def copies_disk(self, instance: int, to: int) -> bool:
        storage = self.nodes.attributes[to].storage
        return not storage or storage != self.nodes.attributes[self.origin[instance]].storage

    def copied_gb(self, instance: int, nodes: Indexes) -> Ints:
        """Return the size of the disks that a move to each node would copy."""
        record = self._records[instance]
        copied_gb = np.full(len(nodes), record.amounts.disk_gb)
        if storage := self.nodes.attributes[self.origin[instance]].storage:
            copied_gb[self.nodes.coded("storage").equal(storage)[nodes]] = 0
        for holding in record.holdings:
            if pool_of(holding.name):
                copied_gb[~self.start.supplies.reaching(holding)[nodes]] += holding.amount
        return copied_gb

    def local_gb(self, instance: int) -> int:
        """Return the size of the disks that every move copies."""
        record = self._records[instance]
        default_gb = 0 if self.nodes.attributes[self.origin[instance]].storage else record.amounts.disk_gb
        return default_gb + sum(held.amount for held in record.holdings if pool_of(held.name) and not held.shared)

    def kept(self, instance: int, to: int) -> tuple[Holding, ...]:
        """Return the shared holdings that a move neither gives back nor takes anew."""
        held = self._records[instance].holdings
        return stocks.of_node(self.start, to).reachable(held) if held else ()

    def has_shared_room(self, instance: int, to: int) -> bool:
        """Whether a node that `fitting` found is still open after the moves to other nodes of its pools."""
        if not self.start.supplies.shared:
            return True
        needs = self.residents[instance].request.resource_needs
        return stocks.of_node(self._stocked, to).fit(needs, self.kept(instance, to)) is not None

    def sharing(self, at: int) -> int | Indexes:
        """Return the nodes that have the same disk counter as this one."""
        storage = self.nodes.attributes[at].storage
        return np.flatnonzero(self.nodes.coded("storage").equal(storage)) if storage else at

    def move(self, instance: int, to: int) -> None:
        """Move an instance away from its original node. A plan moves each instance at most once."""
        self._transfer(instance, to, 1)
        resident = self.residents[instance]
        kept = self.kept(instance, to)
        arrived, taken = stocks.taking(self._stocked, to, resident.request.resource_needs, "", kept)
        self._stocked = stocks.leaving(arrived, self.origin[instance], resident.record.holdings, kept)
        self._holdings[instance] = taken
        self.home[instance] = to
        self.movable[instance] = False
        self._records[instance] = replace(self._records[instance], node=self.nodes.names[to])
        self.neighbourhood.put(self._with_rules(instance))

    def undo(self, instance: int) -> None:
        self._transfer(instance, int(self.home[instance]), -1)
        self._stocked = stocks.changed(self._stocked, int(self.home[instance]), given_back=self._holdings.pop(instance))
        self._stocked = stocks.changed(
            self._stocked, self.origin[instance], taken=self.residents[instance].record.holdings
        )
        self.home[instance] = self.origin[instance]
        self.movable[instance] = True
        self._records[instance] = self.residents[instance].record
        self.neighbourhood.put(self._with_rules(instance))

    def settle(self) -> None:
        """Take the moves so far as finished. They cannot be undone any more, and their instances can move again."""
        self._ledger[LEDGER_AT["expected_demand"]] = 0  # it decays within minutes
        self._frame = None
        self.start = self.frame
        for instance, holdings in self._holdings.items():
            self._records[instance] = replace(self._records[instance], holdings=holdings)
            self.residents[instance] = replace(self.residents[instance], record=self._records[instance])
            self.origin[instance] = int(self.home[instance])
            self.movable[instance] = True
        self._holdings.clear()

    def planned(self, instance: int, to: int, why: str) -> PlannedMove:
        names = self.nodes.names
        watchers = self.neighbourhood.watchers(self._records[instance])
        waits = any(search.within for other in watchers if other.rules for search in other.rules.searches)
        return PlannedMove(
            instance=self._records[instance].uuid,
            source=names[self.origin[instance]],
            destination=names[to],
            why=why,
            waits=waits,
        )

    def _with_rules(self, instance: int) -> InstanceRecord:
        rules = self._rules.get(id(self.residents[instance].request))
        return self._records[instance] if rules is None else replace(self._records[instance], rules=rules)

    def _transfer(self, instance: int, to: int, sign: int) -> None:
        """Move the instance's figures from its origin to `to`, or back if `sign` is -1."""
        size = self._records[instance].amounts
        running = self.residents[instance].running
        freed = self.footprint(instance)
        taken = self.arrival(instance)
        for at, count, (memory_mb, disk_gb) in ((self.origin[instance], -sign, freed), (to, sign, taken)):
            self._add(at, count, used_cpus=size.cpus, used_memory_mb=size.memory_mb, used_instances=size.instances)
            self._add(at, -count, memory_available=memory_mb)
            if running:
                self._add(at, count, cpu_total_instance_vcpus=size.cpus, memory_total_instance_actual=size.memory_mb)
            if self.copies_disk(instance, to):
                self._add(self.sharing(at), count, used_disk_gb=size.disk_gb, disk_free_gb=-disk_gb)
        demand = demand_at_admission(size.cpus, self.start.config.scheduler_demand_per_vcpu)
        self._add(to, sign, expected_demand=to_milli(demand))
        self._frame = None

    def _add(self, at: int | Indexes, count: int, **figures: int) -> None:
        for name, amount in figures.items():
            column = self._ledger[LEDGER_AT[name]] if name in LEDGER_AT else self._sample[SAMPLE_AT[name]]
            column[at] = np.where(column[at] == UNKNOWN, UNKNOWN, column[at] + count * amount)


def _searched_keys(resident: Resident) -> set[tuple[str, Tag]]:
    return {(resident.record.namespace, tag) for tags in tag_searches(resident.request) for tag in tags}


def _tag_keys(record: InstanceRecord) -> list[tuple[str, Tag]]:
    return [(record.namespace, (key, match)) for key, value in record.tags.items() for match in (value, None)]
