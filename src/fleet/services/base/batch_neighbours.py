"""The neighbours of the creates of one batch: the committed ones, and the creates that are planned before each.

All creates of a batch wait for each other, so the rules of a namespace get a budget. What exceeds it continues alone.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import cached_property

from fleet.ledger.capacity.admission import BATCH_TOPOLOGY_NODES_MAX
from fleet.ledger.nodes.neighbours import Neighbour
from fleet.ledger.records.instance_queries import watches
from fleet.ledger.records.instance_queries.watches import PlacedInstance
from fleet.model.request import PlacementRequest
from fleet.model.scheduling.neighbour_rules import NeighbourRules, Search
from fleet.model.scheduling.rules import within_keys
from fleet.placement.instances import InstanceIndex
from fleet.services.base.context import Context
from fleet.services.base.neighbours import Searches, records_of, searches_of
from fleet.services.base.view_cache import DecisionView

BUDGET = 2000  # for all creates of a namespace: their searches, committed neighbours, watchers and topologies' nodes
STORED_BYTES_MAX = 64 * 1024  # the neighbours of one decision, so that a batch stays below `max_allowed_packet`


class BatchNeighbours:
    def __init__(self, ctx: Context, creates: Iterable[tuple[str, Mapping[str, str]]]) -> None:
        """`creates` has the namespace and the tags of each."""
        tag_sets = defaultdict(list)
        for namespace, tags in creates:
            tag_sets[namespace].append(tags)
        began = ctx.elapsed()
        self._namespaces = {name: _Namespace(ctx, name, own, began) for name, own in tag_sets.items()}

    def around(self, view: DecisionView, request: PlacementRequest) -> DecisionView | None:
        """Add the neighbours of a create to a view. None: its rules cost too much for a batch."""
        frame = view.cluster.frame
        topology_sizes = [frame.nodes.labelled(label).largest_group for label in within_keys(request.placement_rules)]
        if max(topology_sizes, default=0) > BATCH_TOPOLOGY_NODES_MAX:
            return None
        namespace = self._namespaces[request.namespace or ""]
        namespace.budget -= sum(topology_sizes)
        watchers = namespace.watchers(request.tags) if request.tags and frame.config.enforce_neighbour_rules else []
        if watchers is None:
            return None
        searches = searches_of(request, request.tags, watchers)
        if not searches:
            return view
        matches = namespace.search(searches)
        if matches is None:
            return None
        view = view.among(InstanceIndex(records_of(frame, request, searches, matches, watchers).values()))
        if len(view.neighbours) > STORED_BYTES_MAX:
            namespace.budget = 0
            return None
        return view

    def add(self, uuid: str, request: PlacementRequest, node_id: int) -> None:
        """Let the later creates see a planned one."""
        rules = NeighbourRules.of(request)
        if request.tags or rules:
            planned = PlacedInstance(
                uuid=uuid, name=request.name, tags=request.tags, rules=rules, node_id=node_id, incoming_id=None
            )
            self._namespaces[request.namespace or ""].planned.append(planned)


class _Namespace:
    """Reads its instances and its watchers at most once each. Once a search has failed, all later ones fail at once."""

    def __init__(self, ctx: Context, name: str, tag_sets: list[Mapping[str, str]], began: float) -> None:
        self._ctx = ctx
        self._name = name
        self._tag_sets = tag_sets
        self._began = began
        self.budget = BUDGET
        self.planned: list[PlacedInstance] = []

    def watchers(self, tags: Mapping[str, str]) -> list[PlacedInstance] | None:
        if len(self._possible_watchers) >= BUDGET:
            return None
        committed = [watcher for watcher in self._possible_watchers if watcher.watches(tags)]
        self.budget -= len(committed)
        return committed + [planned for planned in self.planned if planned.watches(tags)]

    def search(self, searches: Searches) -> list[Neighbour] | None:
        self.budget -= len(searches)
        if self.budget < 0:
            return None
        tagged = self._ctx.neighbours.of(self._name)
        committed = tagged.search_cheaply(searches, read_since=self._began, limit=self.budget)
        if committed is None:
            self.budget = 0
            return None
        self.budget -= len(committed)
        wanted = [Search(frozenset(tags)) for tags in searches]
        planned = (create for create in self.planned if any(search.matches(create.tags) for search in wanted))
        return committed + [Neighbour(create.uuid, create.tags, create.node_id, None) for create in planned]

    @cached_property
    def _possible_watchers(self) -> list[PlacedInstance]:
        return watches.possible_watchers(self._ctx.database, self._name, self._tag_sets, BUDGET)
