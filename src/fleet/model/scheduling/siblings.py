"""Siblings: two instances of one namespace, of which at least one avoids the other, by a rule or a preference.

One direction suffices, because the first replica of a service is often created without a rule.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from itertools import chain

from fleet.model.scheduling.affinity import AffinitySpec
from fleet.model.scheduling.neighbour_rules import Search, Tag, matching_tags
from fleet.model.scheduling.rules import Node, Operator, Resource, leaves

APART = "apart from its siblings"  # as the rule check names the constraint

# The uuids of an instance's siblings, and its own if it avoids its own tags. All replicas of a service thus share one
# group, and the work for that group is done once.
Group = frozenset[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Kin:
    """The part of an instance that decides who its siblings are."""

    uuid: str
    tags: Mapping[str, str]
    avoids: frozenset[Search]


def avoided_by(rules: tuple[Node, ...], affinity: AffinitySpec | None) -> frozenset[Search]:
    searches = {
        Search(frozenset(rule.tags.items()), rule.within)
        for rule in leaves(rules)
        if rule.resource is Resource.VIRTUAL_MACHINE and rule.operator is Operator.HAS_NOT
    }
    entries = affinity.require_without + affinity.prefer_without if affinity else ()
    return frozenset(searches | {Search(frozenset({(entry.key, entry.value)})) for entry in entries})


class SiblingIndex:
    """Finds the siblings among the instances of one namespace, without comparing pairs."""

    def __init__(self, instances: Iterable[Kin]) -> None:
        self._instances = {instance.uuid: instance for instance in instances}
        self._avoiding: defaultdict[Search, set[str]] = defaultdict(set)
        having: defaultdict[Tag, set[str]] = defaultdict(set)
        for instance in self._instances.values():
            for tag in matching_tags(instance.tags):
                having[tag].add(instance.uuid)
            for search in instance.avoids:
                self._avoiding[search].add(instance.uuid)
        self._matching: defaultdict[Search, set[str]] = defaultdict(set)
        self._matched_by: defaultdict[str, set[Search]] = defaultdict(set)
        for search in self._avoiding:
            candidates = [having[tag] for tag in search.tags]
            for uuid in min(candidates, key=len) if candidates else ():
                if search.matches(self._instances[uuid].tags):
                    self._matching[search].add(uuid)
                    self._matched_by[uuid].add(search)
        self._groups: dict[tuple[frozenset[Search], frozenset[Search]], Group] = {}

    def group_of(self, uuid: str) -> Group:
        """Empty: the instance has no sibling."""
        if uuid not in self._instances:
            return frozenset()
        avoids = self._instances[uuid].avoids
        matched_by = frozenset(self._matched_by[uuid])
        if (avoids, matched_by) not in self._groups:
            avoided = [self._matching[search] for search in avoids]
            avoiding = [self._avoiding[search] for search in matched_by]
            self._groups[avoids, matched_by] = frozenset(chain(*avoided, *avoiding))
        group = self._groups[avoids, matched_by]
        return frozenset() if group == {uuid} else group
