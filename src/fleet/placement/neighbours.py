"""Finding instances by namespace and tag."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import cached_property

import numpy as np

from fleet.placement.columns import Indexes
from fleet.placement.instances import InstanceRecord


class InstanceGroup(list[InstanceRecord]):
    _cached: tuple[Mapping[str, int], Indexes] | None = None

    def places(self, index: Mapping[str, int]) -> Indexes:
        """Return the sorted indexes of the members' nodes, once per member. Unknown nodes are left out."""
        cached = self._cached
        if cached is None or cached[0] is not index:
            nodes = [index[node] for one in self for node in one.nodes() if node in index]
            cached = self._cached = (index, np.sort(np.array(nodes, dtype=np.intp)))
        return cached[1]


class InstanceIndex(dict[str, InstanceRecord]):
    """Instances by uuid. Searches skip terminating instances and are cached, so do not modify the index."""

    def __init__(self, instances: Iterable[InstanceRecord] = ()) -> None:
        super().__init__({instance.uuid: instance for instance in instances})
        self._searches: dict[object, InstanceGroup] = {}

    def carrying(self, namespace: str, tags: Mapping[str, str | None], exclude: str | None = None) -> InstanceGroup:
        """Return the namespace's instances that have all of these tags. The value None matches any value."""
        search = (namespace, frozenset(tags.items()), exclude)
        if search in self._searches:
            return self._searches[search]
        found = min((self._by_key.get((namespace, key), []) for key in tags), key=len, default=[])
        for key, value in tags.items():
            found = [one for one in found if key in one.tags and (value is None or one.tags[key] == value)]
        group = InstanceGroup(one for one in found if one.uuid != exclude)
        if group:  # caching misses would let the cache grow without bound
            self._searches[search] = group
        return group

    @cached_property
    def _by_key(self) -> Mapping[tuple[str, str], list[InstanceRecord]]:
        groups = defaultdict(list)
        for instance in self.values():
            if not instance.terminating:
                for key in instance.tags:
                    groups[instance.namespace, key].append(instance)
        return groups
