"""A fleet on which a planner tries moves. The stages and rules of the pipeline decide which moves are allowed."""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final

import numpy as np

from fleet.model.capacity import measured_share, pending_use, to_milli
from fleet.model.request import PlacementRequest
from fleet.placement.columns import LEDGER_AT, SAMPLE_AT, UNKNOWN, Indexes, Mask
from fleet.placement.fleet_columns import FleetColumns, SampleColumns
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.pipeline import walk_stages
from fleet.placement.query import PlacementQuery
from fleet.placement.rules import Constraints, RuleScope, Tag, tag_searches
from fleet.placement.stage import all_stages
from fleet.placement.stages import affinity, affinity_constraints, placement_rules

WITHOUT_RULES: Final = {"placement_rules": (), "affinity": None, "metadata": None}
_NOT_SHAPE: Final = {*WITHOUT_RULES, "name", "namespace", "tags", "instance"}


@dataclass(frozen=True, slots=True)
class Resident:
    """A placed instance and the request for its migration. Equal instances can share one request object."""

    record: InstanceRecord
    request: PlacementRequest
    movable: bool = True
    running: bool = True


@dataclass(frozen=True, slots=True)
class PlannedMove:
    instance: str
    source: str
    destination: str
    why: str
    waits: bool  # for all earlier moves, because a rule that spans nodes may rely on them


class Layout:
    """Instances and nodes are given by index. `groups` numbers the sets of nodes between which guests can migrate."""

    def __init__(
        self, frame: FleetColumns, residents: Iterable[Resident], groups: Mapping[str, int] | None = None
    ) -> None:
        self.start, self.nodes = frame, frame.nodes
        self.residents = [one for one in residents if one.record.node in self.nodes.index]
        self.origin = [self.nodes.index[one.record.node or ""] for one in self.residents]
        self.home = np.array(self.origin, dtype=np.intp)
        self.group = np.array([0 if groups is None else groups.get(name, -1) for name in self.nodes.names])
        self.movable = np.array([one.movable for one in self.residents], dtype=np.bool_) & (self.group[self.home] >= 0)
        self._records = [one.record for one in self.residents]
        sizes = [tuple(one.amounts.as_dict().values()) for one in self._records]
        self.sizes = np.array(sizes, dtype=np.int64).reshape(-1, 4)
        self._ledger, self._sample = frame.ledger.copy(), frame.sample.matrix.copy()
        self._frame: FleetColumns | None = frame
        self._shapes: dict[int, str] = {}
        self._queries: dict[Hashable, PlacementQuery] = {}
        self._tagged: dict[tuple[str, Tag], set[int]] = defaultdict(set)
        self._watching: dict[tuple[str, Tag], set[int]] = defaultdict(set)
        self._searched_with: dict[tuple[str, Tag], set[tuple[str, Tag]]] = defaultdict(set)
        self._constraints: dict[int, Constraints] = {}
        for one, resident in enumerate(self.residents):
            for key in _tag_keys(resident.record):
                self._tagged[key].add(one)
            for key in (searched := _searched_keys(resident)):
                self._searched_with[key] |= searched
            if searched and (found := Constraints.of(resident.request, ())):
                self._constraints[one] = replace(found, labels=(), region="", arch="")
                for key in searched:
                    self._watching[key].add(one)

    @property
    def frame(self) -> FleetColumns:
        """The fleet after the moves so far."""
        if self._frame is None:
            sample = SampleColumns(self._sample.copy(), self.start.config)
            self._frame = replace(self.start, ledger=self._ledger.copy(), sample=sample)
        return self._frame

    def shape(self, one: int) -> Hashable:
        """Return a key that is equal for instances with the same result of `fitting`."""
        request, origin = self.residents[one].request, self.origin[one]
        if id(request) not in self._shapes:
            self._shapes[id(request)] = request.model_dump_json(exclude=_NOT_SHAPE)
        return self._shapes[id(request)], self.nodes.attributes[origin].storage, self.group[origin]

    def fitting(self, one: int, frame: FleetColumns) -> Mask:
        """Return the nodes that pass all stages but those for rules. The instance's own node may be among them."""
        if (query := self._queries.get(shape := self.shape(one))) is None:
            record = self.residents[one].record
            request = self.residents[one].request.model_copy(update={**WITHOUT_RULES, "instance": record.uuid})
            query = PlacementQuery.of(request, frame.with_instances(InstanceIndex([record])))
            query = self._queries[shape] = replace(query, growth={}, source=-1)
        query.memo.clear()
        reachable: Mask = self.group == self.group[self.origin[one]]
        return walk_stages(all_stages(), query, frame, explain=False).left & reachable

    def within_rules(self, one: int, nodes: Indexes) -> Indexes:
        """Keep the nodes that satisfy the instance's rules, even preferred ones, and do not lower its affinity."""
        request = self.residents[one].request
        if not len(nodes) or not (request.placement_rules or request.affinity_spec):
            return nodes
        frame = self.with_neighbours(self.start, self.neighbours(request) - {one})
        query = replace(self._queries[self.shape(one)], request=request.model_copy(update={"instance": None}), memo={})
        for stage in (affinity_constraints, placement_rules):
            for _, dropped in stage.drops(query, frame) or ():
                nodes = nodes[~dropped[nodes]]
        scores = affinity.score(query, frame)
        return nodes if scores is None else nodes[scores[nodes] >= scores[self.home[one]]]

    def disturbs(self, one: int, to: int) -> bool:
        """Return whether the move would break a rule of another instance that holds now."""
        record, ends = self._records[one], (int(self.home[one]), to)
        for other in self._watchers(one):
            rules, at = self._constraints[other], int(self.home[other])
            labels = (self.nodes.labelled(key).codes for key in rules.group_keys)
            if at not in ends and not any(codes[at] == codes[end] for codes in labels for end in ends):
                continue
            before = self.with_neighbours(self.start, self.neighbours(self.residents[other].request) - {other})
            moved = replace(record, node=self.nodes.names[to])
            after = before.with_instances(InstanceIndex([*before.instances.values(), moved]))
            was, now = (set(rules.violations(RuleScope(view, record.namespace, None), at)) for view in (before, after))
            if now - was:
                return True
        return False

    def ties(self, one: int, to: int) -> set[Hashable]:
        """Return the tags and storages through which the move can affect moves between other nodes."""
        searched = (self._searched_with.get(key, ()) for key in _tag_keys(self._records[one]))
        storages = {self.nodes.attributes[at].storage for at in (self.origin[one], to) if self.copies_disk(one, to)}
        return set[Hashable](filter(None, storages)).union(_searched_keys(self.residents[one]), *searched)

    def neighbours(self, request: PlacementRequest) -> set[int]:
        """Return the instances that the request's rules and affinity refer to."""
        namespace, found = request.namespace or "", set()
        for tags in tag_searches(request):
            found |= set.intersection(*(self._tagged[namespace, tag] for tag in tags))
        return found

    def with_neighbours(self, frame: FleetColumns, neighbours: Iterable[int]) -> FleetColumns:
        return frame.with_instances(InstanceIndex(self._records[one] for one in neighbours))

    def footprint(self, one: int) -> tuple[int, int]:
        """Estimate the measured memory and disk that the instance frees. Nodes report only totals."""
        frame, at, size = self.start, self.origin[one], self._records[one].amounts
        sample = frame.sample
        memory = sample.column("memory_max")[at] - sample.memory_reserved[at] - frame.measured_memory[at]
        disk = sample.column("disk_total_gb")[at] - sample.disk_reserved[at] - frame.measured_disk[at]
        disk -= max(0, sample.column("disk_foreign_gb")[at])
        return (
            measured_share(size.memory_mb, int(frame.used[1, at]), int(memory)) * self.residents[one].running,
            measured_share(size.disk_gb, int(frame.used[2, at]), int(disk)),
        )

    def arrival(self, one: int) -> tuple[int, int]:
        """Estimate what it takes from a destination, where it counts first as pending and then as measured."""
        size, config, (memory_mb, disk_gb) = self._records[one].amounts, self.start.config, self.footprint(one)
        return (
            max(memory_mb, pending_use(size.memory_mb, to_milli(config.ram_overcommit_ratio))),
            max(disk_gb, pending_use(size.disk_gb, to_milli(config.disk_overcommit_ratio))),
        )

    def copies_disk(self, one: int, to: int) -> bool:
        storage = self.nodes.attributes[to].storage
        return not storage or storage != self.nodes.attributes[self.origin[one]].storage

    def sharing(self, at: int) -> int | Indexes:
        """Return the nodes that have the same disk counter as this one."""
        storage = self.nodes.attributes[at].storage
        return np.flatnonzero(self.nodes.coded("storage").equal(storage)) if storage else at

    def move(self, one: int, to: int) -> None:
        """Move an instance away from its original node. A plan moves each instance at most once."""
        self._transfer(one, to, 1)
        self.home[one], self.movable[one] = to, False
        self._records[one] = replace(self._records[one], node=self.nodes.names[to])

    def undo(self, one: int) -> None:
        self._transfer(one, int(self.home[one]), -1)
        self.home[one], self.movable[one] = self.origin[one], True
        self._records[one] = self.residents[one].record

    def planned(self, one: int, to: int, why: str) -> PlannedMove:
        names, waits = self.nodes.names, any(self._constraints[other].group_keys for other in self._watchers(one))
        return PlannedMove(self._records[one].uuid, names[self.origin[one]], names[to], why, waits)

    def _watchers(self, one: int) -> set[int]:
        """Return the other instances whose rules refer to a tag of this one."""
        return {other for key in _tag_keys(self._records[one]) for other in self._watching.get(key, ())} - {one}

    def _transfer(self, one: int, to: int, sign: int) -> None:
        size, running = self._records[one].amounts, self.residents[one].running
        freed, taken = self.footprint(one), self.arrival(one)
        for at, count, (memory_mb, disk_gb) in ((self.origin[one], -sign, freed), (to, sign, taken)):
            self._add(at, count, used_cpus=size.cpus, used_memory_mb=size.memory_mb, used_instances=size.instances)
            self._add(at, -count, memory_available=memory_mb)
            if running:
                self._add(at, count, cpu_total_instance_vcpus=size.cpus, memory_total_instance_actual=size.memory_mb)
            if self.copies_disk(one, to):
                self._add(self.sharing(at), count, used_disk_gb=size.disk_gb, disk_free_gb=-disk_gb)
        self._frame = None

    def _add(self, at: int | Indexes, count: int, **figures: int) -> None:
        for name, amount in figures.items():
            column = self._ledger[LEDGER_AT[name]] if name in LEDGER_AT else self._sample[SAMPLE_AT[name]]
            column[at] += (column[at] != UNKNOWN) * (count * amount)


def _searched_keys(resident: Resident) -> set[tuple[str, Tag]]:
    return {(resident.record.namespace, tag) for tags in tag_searches(resident.request) for tag in tags}


def _tag_keys(record: InstanceRecord) -> list[tuple[str, Tag]]:
    return [(record.namespace, (key, match)) for key, value in record.tags.items() for match in (value, None)]
