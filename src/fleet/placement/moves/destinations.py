"""The nodes on which a unit could restart, on one view of the fleet. `guests_by_node.py` explains the terms.

The stages decide whether a node can take one guest. Those that shed load are left out, because they only delay a
restart. What several guests take from one node is added up in the rows of `free`.
"""

from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from itertools import chain
from typing import Final

import numpy as np

from fleet.model.capacity.capacity import pending_use, to_milli
from fleet.model.scheduling.neighbour_rules import NeighbourRules
from fleet.model.scheduling.rules import Node
from fleet.placement import locked_memory, stocks
from fleet.placement.columns import UNLIMITED, Ints, Mask
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.moves.guests_by_node import Guest, GuestsByNode, Needs, Origin, Unit, with_links
from fleet.placement.neighbourhood import Neighbourhood
from fleet.placement.pipeline import walk_stages
from fleet.placement.query import PlacementQuery
from fleet.placement.rules import RuleScope, satisfying
from fleet.placement.stage import Filter, NamedStage, all_stages

# The rows of `free`, each a column of the frame, with the resource that it counts.
ROWS: Final = {
    "headroom_cpus": "cpus",
    "headroom_memory": "memory_mb",
    "measured_memory": "memory_mb",
    "headroom_instances": "instances",
    "headroom_disk": "disk_gb",
    "measured_disk": "disk_gb",
}
CPU_ROW: Final = 0
MEMORY_ROWS: Final = slice(1, 3)
DISK_ROWS: Final = slice(4, 6)
FREE_MAX: Final = 2**48  # stands for "unlimited", and leaves room for sums


class Destinations:
    """The masks may include the unit's own node. They are shared, so do not change them."""

    def __init__(self, frame: FleetColumns, guests_by_node: GuestsByNode) -> None:
        self.frame = frame
        self.guests_by_node = guests_by_node
        self._fitting: dict[Hashable, Mask] = {}
        self._amounts: dict[Hashable, tuple[Ints, Ints]] = {}

    @cached_property
    def free(self) -> Ints:
        return np.array([getattr(self.frame, name) for name in ROWS]).clip(-1, FREE_MAX)

    @cached_property
    def on_shared_storage(self) -> Mask:
        return ~self.frame.nodes.coded("storage").equal("")

    @cached_property
    def neighbourhood(self) -> Neighbourhood:
        """All guests with their enforced constraints. A caller must undo its changes to it."""
        with_rules = self.frame.config.enforces_rules
        rules: dict[Needs, NeighbourRules | None] = {}
        records: dict[str, InstanceRecord] = {}
        for guest in (guest for guests in self.guests_by_node.guests.values() for guest in guests):
            if guest.needs not in rules:
                own = NeighbourRules.of(guest.needs.request)
                rules[guest.needs] = own and own.enforced(with_rules=with_rules)
            if (guest.tags or rules[guest.needs]) and guest.home != guest.moving_to:
                records[guest.uuid] = InstanceRecord(
                    uuid=guest.uuid,
                    namespace=guest.namespace,
                    node=guest.home,
                    incoming_node=guest.moving_to,
                    tags=guest.tags,
                    rules=rules[guest.needs],
                )
        return Neighbourhood(self.frame.nodes, records.values())

    def amounts(self, unit: Unit) -> tuple[Ints, Ints]:
        """Return, in the rows of `free`, what must be free for the unit, and what it then takes.

        They differ because a measurement must cover the whole guest, and then falls by its overcommitted share.
        """
        if unit.shape not in self._amounts:
            each = [self._amounts_of(guest, takes_disk=unit.takes_disk) for guest in unit.guests]
            needed = each[0][0] if len(each) == 1 else np.sum([np.maximum(*pair) for pair in each], axis=0)
            # A unit is not checked against a counter that it adds nothing to.
            if not unit.amounts.cpus:
                needed[CPU_ROW] = -FREE_MAX
            if not unit.amounts.memory_mb:
                needed[MEMORY_ROWS] = -FREE_MAX
            if not unit.takes_disk:
                needed[DISK_ROWS] = -FREE_MAX
            self._amounts[unit.shape] = (needed, np.sum([taken for _, taken in each], axis=0))
        return self._amounts[unit.shape]

    def fitting(self, unit: Unit) -> Mask:
        """Return the nodes that could take the unit now, apart from its rules."""
        if unit.shape not in self._fitting:
            if len(unit.guests) == 1:
                nodes = self._passing(_filters(lambda stage: not stage.sheds_load), unit.guests[0], unit.origin)
            else:
                nodes = np.logical_and.reduce(self.free >= self.amounts(unit)[0][:, None])
                for guest in unit.guests:
                    nodes &= self.fitting(Unit([guest], unit.origin))
            self._fitting[unit.shape] = nodes
        return self._fitting[unit.shape]

    def allowed(self, unit: Unit, moved: Mapping[str, int]) -> Mask:
        """Return the nodes that fit and satisfy the rules. `moved` has the nodes of earlier restarts by uuid."""
        if not unit.rules:
            return self.fitting(unit)
        members = {guest.uuid for guest in unit.guests}
        names = self.frame.nodes.names
        neighbours = [
            InstanceRecord(
                uuid=f"{place.uuid} on {place.node}",
                namespace=unit.namespace,
                node=names[moved[place.uuid]] if place.uuid in moved else place.node,
                tags=tags,
            )
            for link in unit.links
            for place, tags in self.guests_by_node.matching(link.tags, unit.namespace).items()
            if place.uuid not in members
        ]
        return self.fitting(unit) & self.satisfying(unit.rules, unit.namespace, neighbours)

    def independent(self, unit: Unit, nodes: Mask) -> Mask:
        """Keep the nodes that stay open to the unit when another guest goes to some other node, apart from links."""
        if sum(1 for needs in unit.taken if needs) > 1:
            return np.zeros_like(nodes)  # `fitting` has not added up their GPUs and custom resources
        if unit.has_needs:
            nodes = nodes & ~self.drawing_on_shared(unit)
        return nodes & ~self.on_shared_storage if unit.takes_disk else nodes

    def drawing_on_shared(self, unit: Unit) -> Mask:
        """Return the nodes on which the unit would take room in a shared pool: there, it gets a lost disk anew."""
        nodes = np.zeros(len(self.frame), dtype=np.bool_)
        if self.frame.supplies.shared:
            for need in chain(*unit.taken):
                nodes |= self.frame.supplies.counters(need.name) > 0
        return nodes

    def pool_size(self, unit: Unit) -> int:
        """Count the independent nodes that could take the unit if no instance that it must avoid were near."""
        nodes = self.fitting(unit) & self.satisfying(unit.rules_alone, unit.namespace, ())
        return int(np.count_nonzero(self.independent(unit, nodes)))

    def reach(self, unit: Unit) -> Mask:
        """Return the nodes on which a growth can take room that some guest of the unit might use."""
        nodes = np.zeros(len(self.frame), dtype=np.bool_)
        for guest in unit.guests:
            rules = with_links(guest.needs.rules, lambda _link: True)
            alone = unit if len(unit.guests) == 1 else Unit([guest], unit.origin)
            nodes |= self.fitting(alone) & self.satisfying(rules, unit.namespace, ())
        if unit.has_needs and (nodes & self.drawing_on_shared(unit)).any():
            return np.ones_like(nodes)  # any node may have that storage, under any name
        if unit.takes_disk:
            nodes |= self.frame.nodes.coded("storage").groups_of(np.flatnonzero(nodes & self.on_shared_storage))
        return nodes

    def has_second_node(self, guest: Guest) -> bool:
        """Whether another node could take the guest if all nodes were up, open and empty, and its links held."""
        return bool(self.when_empty(guest, skipped_stages={"node_state", "scheduling_state"}).any())

    def when_empty(self, guest: Guest, skipped_stages: Collection[str] = ()) -> Mask:
        """Return the other nodes that could take the guest if they were empty, and its links held."""
        frame = self.frame
        request = guest.needs.request
        unit = Unit([guest], self.guests_by_node.origins[guest.home])
        stages = _filters(lambda stage: not stage.capacity)
        stages = [named for named in stages if named.name not in skipped_stages]
        nodes = self._passing(stages, guest, unit.origin)
        nodes &= self.satisfying(with_links(unit.rules, lambda _link: True), unit.namespace, ())
        when_empty = locked_memory.limits_when_empty(frame)
        when_empty[1] -= stocks.lost_memory(frame, request.resource_needs)
        for limits, (name, amount) in zip(when_empty, guest.amounts.as_dict().items(), strict=True):
            if name != "disk_gb" or unit.takes_disk:
                nodes &= limits >= amount
        nodes &= stocks.large_enough(frame, unit.taken[0])
        nodes[frame.nodes.index[guest.home]] = False
        return nodes

    def _passing(self, stages: Sequence[NamedStage], guest: Guest, origin: Origin) -> Mask:
        frame = self.frame
        request = guest.needs.without_rules
        request = request.model_copy(update={"instance": guest.uuid, "arch": request.arch or origin.arch})
        record = InstanceRecord(uuid=guest.uuid, node=guest.home, amounts=guest.amounts, holdings=origin.kept_by(guest))
        query = PlacementQuery.of(request, frame.with_instances(InstanceIndex([record])))
        # The result must hold for every guest of this shape and origin, whichever node it is on.
        query = replace(query, growth={}, source=-1, disk_growth=query.disk_growth if origin.source.storage else {})
        return walk_stages(stages, query, frame, explain=False).left & self.guests_by_node.receivers(
            origin, frame.nodes
        )

    def satisfying(self, rules: Sequence[Node], namespace: str, neighbours: Sequence[InstanceRecord]) -> Mask:
        nodes = np.ones(len(self.frame), dtype=np.bool_)
        if rules:
            scope = RuleScope(self.frame.with_instances(InstanceIndex(neighbours)), namespace, None)
            for rule in rules:
                nodes &= satisfying(rule, scope)
        return nodes

    def _amounts_of(self, guest: Guest, *, takes_disk: bool) -> tuple[Ints, Ints]:
        config = self.frame.config
        size = guest.amounts
        disk_gb = size.disk_gb if takes_disk else 0
        image = guest.needs.request.image_needs
        image_gb = image.size_gb if image and self._images_share_a_disk else 0
        pending_mb = pending_use(size.memory_mb, to_milli(config.ram_overcommit_ratio))
        pending_gb = pending_use(disk_gb, to_milli(config.disk_overcommit_ratio))
        headroom_mb = size.memory_mb + locked_memory.lost_at_most(self.frame, guest.needs.request.resource_needs)
        needed = [size.cpus, headroom_mb, size.memory_mb, size.instances, disk_gb, disk_gb + image_gb]
        taken = [size.cpus, headroom_mb, pending_mb, size.instances, disk_gb, pending_gb]
        return np.array(needed, dtype=np.int64), np.array(taken, dtype=np.int64)

    @cached_property
    def _images_share_a_disk(self) -> bool:
        fetches = self.frame.nodes.coded("offer").has_value()
        return bool((fetches & (self.frame.sample.blobs_headroom == UNLIMITED)).any())


def _filters(condition: Callable[[Filter], bool]) -> list[NamedStage]:
    return [named for named in all_stages() if isinstance(named.stage, Filter) and condition(named.stage)]
