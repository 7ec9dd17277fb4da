"""The guests of each node, as the restart planner sees them.

| term   | meaning                                                                             |
|--------|-------------------------------------------------------------------------------------|
| guest  | one charge of an instance. A moving instance is a guest of both of its nodes.       |
| link   | an enforced rule or `require_*` entry about other instances                         |
| unit   | guests of one node that require each other, to restart on one node; often one guest |
| origin | what a lost node means for its guests: who can receive them, and how                |
| kind   | all that decides where a unit can restart, except the node that it is on            |
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Hashable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final, NamedTuple, cast

import numpy as np

from fleet.model.base.arch import effective_arch
from fleet.model.capacity.resources import Amounts
from fleet.model.capacity.supply import Holding, Need, totals_of
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.disks import DEFAULT_POOL, Disk, gb_by_pool
from fleet.model.nodes.node import NodeAbilities
from fleet.model.request import PlacementRequest
from fleet.model.scheduling.affinity import TagMatch
from fleet.model.scheduling.neighbour_rules import Tag, matching_tags
from fleet.model.scheduling.rules import Node, Operator, Resource, Rule, leaves
from fleet.model.storage.storage_pools import resource_name
from fleet.placement.columns import Mask
from fleet.placement.fleet_columns import NodeIndex
from fleet.placement.moves.companions import find_companions
from fleet.placement.moves.layout import WITHOUT_RULES
from fleet.placement.moves.receivers import Way, can_receive, mounts_of, surviving_pools, way_after_loss

ORIGINS_CACHED_MAX: Final = 1024
UNUSED_TAG: Final = {"": ""}  # no instance has an empty tag


class Needs:
    """A guest's request for a restart, without its name and tags. Equal guests share one object."""

    def __init__(self, request: PlacementRequest, config: ClusterConfig, disks: Sequence[Disk] = ()) -> None:
        """`disks` are those that it has now, if the request adds some."""
        self.request = request
        self.disks = tuple(disks or request.disks)
        self.pools = frozenset(disk.pool for disk in self.disks)
        self.exclusive = request.exclusive
        self.without_rules = request.model_copy(update=WITHOUT_RULES)
        self.shape = self.without_rules.model_dump_json(exclude={"namespace", "strategy"}) + repr(disks)
        rules = list(request.placement_rules) if config.enforces_rules else []
        if spec := request.affinity_spec:
            rules += [_as_rule(entry, Operator.HAS) for entry in spec.require_with]
            rules += [_as_rule(entry, Operator.HAS_NOT) for entry in spec.require_without]
        self.rules = tuple(rules)
        self.links = _links(self.rules)
        self.avoided = tuple(link for link in self.links if link.operator is Operator.HAS_NOT)
        self.requires_others = any(link.operator is Operator.HAS for link in self.links)


@dataclass(frozen=True, slots=True, eq=False, kw_only=True)
class Guest:
    uuid: str
    name: str
    namespace: str
    home: str
    tags: Mapping[str, str]
    amounts: Amounts  # with the overhead
    needs: Needs
    holdings: tuple[Holding, ...] = ()  # without GPUs; empty for one that is not admitted yet
    protected: bool = False
    moving_to: str | None = None
    unrecoverable: str | None = None  # why fleet cannot restart it anywhere

    @property
    def size(self) -> Amounts:
        """`amounts` with its dedicated vCPUs and its memory in huge pages."""
        return self.amounts + self.needs.exclusive

    def matches(self, link: Rule, namespace: str) -> bool:
        return namespace == self.namespace and all(TagMatch(*tag).matches(self.tags) for tag in link.tags.items())


class Origin(NamedTuple):
    source: NodeAbilities  # without what tells one such node from another, and without storages that only it has
    way: Way  # of a guest whose disks are all in `default`
    arch: str
    key: str  # stands for the fields above, and is much faster to hash
    surviving: frozenset[str]  # pools

    def of_guests(self, guests: Sequence[Guest]) -> "Origin":
        """Leave out the pools in which these guests have no disk, so that their receivers need not reach them."""
        if not self.source.shared_pools and DEFAULT_POOL in guests[0].needs.pools:
            return self
        return _with_pools(self, frozenset(pool for guest in guests for pool in guest.needs.pools))

    def lost_disks(self, guest: Guest) -> list[str]:
        return [disk.name for disk in guest.needs.disks if disk.pool not in self.surviving]

    def kept_by(self, guest: Guest) -> tuple[Holding, ...]:
        """Return what the guest's surviving disks hold of further pools, also before it is admitted."""
        sizes_gb = gb_by_pool(guest.needs.disks)
        mounts = sorted(self.source.shared_pools)
        return tuple(
            Holding(resource_name(pool), sizes_gb[pool], shared=counter) for pool, counter in mounts if sizes_gb[pool]
        )

    def taken_by(self, guest: Guest) -> tuple[Need, ...]:
        """Return what a restart needs beyond what the guest keeps."""
        needs = guest.needs.request.needs
        if not self.source.shared_pools:
            return needs
        kept = totals_of(self.kept_by(guest))
        return tuple(
            need._replace(amount=need.amount - kept[need.name]) for need in needs if need.amount > kept[need.name]
        )


@lru_cache(maxsize=ORIGINS_CACHED_MAX)
def _origin(source: NodeAbilities, arch: str) -> Origin:
    way = way_after_loss(source, is_shared=bool(source.storage))
    surviving = frozenset(pool for pool, _ in mounts_of(source))
    return Origin(source=source, way=way, arch=arch, key=f"{source} {way} {arch}", surviving=surviving)


@lru_cache(maxsize=ORIGINS_CACHED_MAX)
def _with_pools(origin: Origin, pools: frozenset[str]) -> Origin:
    mounts = frozenset((pool, counter) for pool, counter in origin.source.shared_pools if pool in pools)
    storage = origin.source.storage if DEFAULT_POOL in pools else ""
    return _origin(replace(origin.source, storage=storage, shared_pools=mounts), origin.arch)


def origins(nodes: Sequence[NodeAbilities], node_index: NodeIndex) -> dict[str, Origin]:
    witnesses = defaultdict(list)  # two nodes of a storage show as much as all of them
    for node in nodes:
        for mount in mounts_of(node):
            witnesses[mount].append(node)
    found = {}
    for node in nodes:
        if node.name not in node_index.index:
            continue
        mounts = mounts_of(node)
        peers = (peer for mount in mounts for peer in witnesses[mount][:2])
        surviving = surviving_pools(node, peers, (pool for pool, _ in mounts))
        storage = node.storage if DEFAULT_POOL in surviving else ""
        source = replace(node, node_id=0, name="", endpoint=None, storage=storage)
        arch = effective_arch(node_index.attributes[node_index.index[node.name]].arch)
        found[node.name] = _with_pools(_origin(source, arch), surviving)
    return found


class Unit:
    def __init__(self, guests: Sequence[Guest], origin: Origin) -> None:
        self.guests = tuple(guests)
        self.origin = origin.of_guests(guests)
        self.home = guests[0].home
        self.namespace = guests[0].namespace
        self.amounts = sum((guest.amounts for guest in guests[1:]), guests[0].amounts)
        self.taken = tuple(map(self.origin.taken_by, guests))  # of GPUs and other supplies, by each guest
        self.has_needs = any(self.taken)
        self.size = sum((guest.size for guest in guests), Amounts()) if self.has_needs else self.amounts
        self.shape = (tuple(guest.needs.shape for guest in guests), self.origin.key)
        self.rules = tuple(rule for guest in guests if guest.needs.rules for rule in self._rules_among_mates(guest))
        self.links = _links(self.rules)
        # These hold on every node that no matching instance is near.
        self.rules_alone = with_links(self.rules, lambda link: link.operator is Operator.HAS_NOT)
        self.pool: Hashable = (self.shape, repr(self.rules_alone))
        own_matches = tuple(guest.matches(link, self.namespace) for link in self.links for guest in guests)
        self.kind: Hashable = (self.shape, repr(self.rules), self.namespace if self.links else "", own_matches)

    @property
    def takes_disk(self) -> bool:
        """Whether its restart needs room in the pool `default`."""
        if self.origin.source.storage:
            return False
        return self.amounts.disk_gb > 0 or any(DEFAULT_POOL in guest.needs.pools for guest in self.guests)

    def _rules_among_mates(self, guest: Guest) -> tuple[Node, ...]:
        def holds(link: Rule) -> bool | None:
            if any(mate is not guest and mate.matches(link, self.namespace) for mate in self.guests):
                return link.operator is Operator.HAS
            return None

        return with_links(guest.needs.rules, holds)


def with_links(rules: Sequence[Node], holds: Callable[[Rule], bool | None]) -> tuple[Node, ...]:
    """Return the rules with each link assumed to hold or to fail. None leaves a link as it is."""
    changed: list[Node] = []
    for rule in rules:
        if not isinstance(rule, Rule):
            changed.append(replace(rule, nodes=with_links(rule.nodes, holds)))
        elif not _links((rule,)) or (verdict := holds(rule)) is None:
            changed.append(rule)
        else:  # a node still needs the label of `within`
            changed.append(replace(rule, operator=Operator.HAS_NOT if verdict else Operator.HAS, tags=UNUSED_TAG))
    return tuple(changed)


def _links(rules: tuple[Node, ...]) -> tuple[Rule, ...]:
    return tuple(
        rule for rule in leaves(rules) if rule.resource is Resource.VIRTUAL_MACHINE and rule.tags != UNUSED_TAG
    )


def _as_rule(entry: TagMatch, operator: Operator) -> Rule:
    tags = cast("Mapping[str, str]", {entry.key: entry.value})  # searches understand None as any value
    return Rule(Resource.VIRTUAL_MACHINE, operator, tags)


class Place(NamedTuple):
    uuid: str
    node: str


class GuestsByNode:
    """It changes node by node, so that a process can keep it between placements."""

    def __init__(self, abilities: Sequence[NodeAbilities], node_index: NodeIndex, config: ClusterConfig) -> None:
        self.config = config
        self.origins: dict[str, Origin] = {}
        self.guests: dict[str, Sequence[Guest]] = {}
        self.kinds: dict[Hashable, set[Unit]] = {}
        self._units: dict[str, dict[tuple[Guest, ...], Unit]] = {}
        self._tagged: dict[tuple[str, Tag], dict[Place, Mapping[str, str]]] = {}
        self._sought_widely: Counter[tuple[str, Tag]] = Counter()  # by links with `within`
        self.declare(abilities, node_index)

    def declare(self, abilities: Sequence[NodeAbilities], node_index: NodeIndex) -> None:
        """Replace the set of nodes, and what they can do."""
        declared = origins(abilities, node_index)
        changed = {node: guests for node, guests in self.guests.items() if declared.get(node) != self.origins.get(node)}
        for node in changed:
            self.put(node, ())
            del self.guests[node]
        self.node_index = node_index
        self.abilities = {node.name: node for node in abilities}
        self.origins = declared
        self._receivers: dict[tuple[Origin, NodeIndex], Mask] = {}
        for node, guests in changed.items():
            if node in declared:
                self.put(node, guests)

    def put(self, node: str, guests: Sequence[Guest]) -> None:
        """Replace the guests of a node."""
        before = set(self.guests.get(node, ()))
        for guest in before.difference(guests):
            for key in _tag_keys(guest.namespace, guest.tags):
                del self._tagged[key][Place(guest.uuid, node)]
                if not self._tagged[key]:
                    del self._tagged[key]
        for guest in guests:
            if guest not in before:
                self.add_neighbour(guest.namespace, Place(guest.uuid, node), guest.tags)
        self.guests[node] = guests
        old_units = set(self._units.get(node, {}).values())
        units = self.units(node)
        self._units[node] = {unit.guests: unit for unit in units}
        for unit in old_units.difference(units):
            self.kinds[unit.kind].remove(unit)
            if not self.kinds[unit.kind]:
                del self.kinds[unit.kind]
            if unit.links:
                self._sought_widely -= _wide_keys(unit)
        for unit in set(units) - old_units:
            self.kinds.setdefault(unit.kind, set()).add(unit)
            if unit.links:
                self._sought_widely.update(_wide_keys(unit))

    @contextmanager
    def assuming(self, changed: Mapping[str, Sequence[Guest]]) -> Iterator[None]:
        """Give some nodes other guests for a while."""
        before = {node: self.guests.get(node, ()) for node in changed}
        try:
            for node, guests in changed.items():
                self.put(node, guests)
            yield
        finally:
            for node, guests in before.items():
                self.put(node, guests)

    def add_neighbour(self, namespace: str, place: Place, tags: Mapping[str, str]) -> None:
        """Let links see an instance, also one of a node whose guests are not needed."""
        for key in _tag_keys(namespace, tags):
            self._tagged.setdefault(key, {})[place] = tags

    def units(self, node: str, without: Collection[str] = (), *, joins_companions: bool = True) -> list[Unit]:
        """Return the units that a loss of the node must restart. `without` are uuids."""
        guests = [
            guest for guest in self.guests.get(node, ()) if guest.uuid not in without and not self.why_left(guest)
        ]
        companion_sets: list[tuple[Guest, ...]] = [(guest,) for guest in guests]
        if joins_companions and any(guest.needs.requires_others for guest in guests):
            by_uuid = {guest.uuid: guest for guest in guests}
            requests = {guest.uuid: guest.needs.request.model_copy(update={"tags": guest.tags}) for guest in guests}
            companion_sets = [
                tuple(by_uuid[uuid] for uuid in uuids) for uuids in find_companions(requests, self.config)
            ]
        known = self._units.get(node, {})
        return [known.get(members) or Unit(members, self.origins[node]) for members in companion_sets]

    def why_left(self, guest: Guest) -> str | None:
        """Return why an evacuation would leave the guest behind even if there were room."""
        if guest.protected and not guest.unrecoverable and (lost := self.origins[guest.home].lost_disks(guest)):
            disk = "disk" if len(guest.needs.disks) == 1 else f"disk {lost[0]}"
            return f"no other node has its {disk}, and a protected instance is never rebuilt"
        return guest.unrecoverable

    def receivers(self, origin: Origin, node_index: NodeIndex) -> Mask:
        if (origin, node_index) not in self._receivers:
            nodes = map(self.abilities.get, node_index.names)
            able = [
                node is not None and can_receive(origin.source, node, origin.way, origin.surviving) for node in nodes
            ]
            self._receivers[origin, node_index] = np.array(able, dtype=np.bool_)
        return self._receivers[origin, node_index]

    def matching(self, tags: Mapping[str, str | None], namespace: str) -> Mapping[Place, Mapping[str, str]]:
        """Return the instances that have the rarest of these tags, each with all of its own."""
        return min((self._tagged.get((namespace, tag), {}) for tag in tags.items()), key=len, default={})

    def is_sought_widely(self, guest: Guest) -> bool:
        """Whether the guest may decide about a whole topology for another one."""
        return any(key in self._sought_widely for key in _tag_keys(guest.namespace, guest.tags))


def _tag_keys(namespace: str, tags: Mapping[str, str]) -> list[tuple[str, Tag]]:
    return [(namespace, tag) for tag in matching_tags(tags)]


def _wide_keys(unit: Unit) -> Counter[tuple[str, Tag]]:
    return Counter((unit.namespace, tag) for link in unit.links if link.within for tag in link.tags.items())
