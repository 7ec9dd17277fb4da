"""Siblings: two instances of one namespace, of which at least one avoids the other, by a rule or a preference.

One direction suffices, because the first replica of a service is often created without a rule.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from fleet.model.affinity import AffinitySpec
from fleet.model.neighbour_rules import Search, Tag, matching_tags
from fleet.model.rules import Node, Operator, Resource, leaves

APART = "apart from its siblings"  # as the rule check names the constraint


@dataclass(frozen=True, slots=True, kw_only=True)
class Kin:
    """The part of an instance that decides who its siblings are."""

    uuid: str
    namespace: str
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


def are_siblings(first: Kin, second: Kin) -> bool:
    if first.namespace != second.namespace or first.uuid == second.uuid:
        return False
    return _avoids(first, second) or _avoids(second, first)


def _avoids(instance: Kin, other: Kin) -> bool:
    return any(search.matches(other.tags) for search in instance.avoids)


class SiblingIndex:
    """Finds siblings without comparing all pairs."""

    def __init__(self, instances: Iterable[Kin]) -> None:
        self._having: defaultdict[tuple[str, Tag], list[Kin]] = defaultdict(list)
        self._avoiding: defaultdict[tuple[str, Tag], list[Kin]] = defaultdict(list)
        for instance in instances:
            for tag in matching_tags(instance.tags):
                self._having[instance.namespace, tag].append(instance)
            for tag in _avoided_tags(instance):
                self._avoiding[instance.namespace, tag].append(instance)

    def of(self, instance: Kin) -> set[str]:
        """Return the uuids of its siblings."""
        groups = [self._having[instance.namespace, tag] for tag in _avoided_tags(instance)]
        groups += [self._avoiding[instance.namespace, tag] for tag in matching_tags(instance.tags)]
        candidates = {other.uuid: other for group in groups for other in group}
        return {uuid for uuid, other in candidates.items() if are_siblings(instance, other)}


def _avoided_tags(instance: Kin) -> set[Tag]:
    return {tag for search in instance.avoids for tag in search.tags}
