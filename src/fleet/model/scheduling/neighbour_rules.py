"""The constraints of an instance that other instances can break: its rules and its `require_*` tags."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple, Self

from fleet.model.request import InstanceRequest
from fleet.model.scheduling.affinity import AffinitySpec, Entries, TagMatch, parse_affinity
from fleet.model.scheduling.rules import Node, Resource, leaves, parse_rules, rules_form

WARNINGS_MAX = 20
Tag = tuple[str, str | None]  # None matches any value


def matching_tags(tags: Mapping[str, str]) -> list[Tag]:
    """Return all that a constraint can ask for and find in these tags."""
    return [(key, wanted) for key, value in tags.items() for wanted in (value, None)]


class Search(NamedTuple):
    """A look for an instance with all of these tags, on one node or `within` its topology."""

    tags: frozenset[Tag]
    within: str | None = None

    def matches(self, tags: Mapping[str, str]) -> bool:
        return all(key in tags and value in {None, tags[key]} for key, value in self.tags)


@dataclass(frozen=True, slots=True)
class Clause:
    """One constraint, which holds or breaks as a whole."""

    name: str  # such as `placement_rules[0]` or `require_without_tag role=db`
    condition: Node | TagMatch
    searches: tuple[Search, ...]
    forbids: bool = False  # only for a tag

    def refers_to(self, tags: Mapping[str, str]) -> bool:
        return any(search.matches(tags) for search in self.searches)


@dataclass(frozen=True)
class NeighbourRules:
    rules: tuple[Node, ...] = ()
    require_with: Entries = ()
    require_without: Entries = ()

    @classmethod
    def of(cls, request: InstanceRequest) -> Self | None:
        """None: no other instance can break a constraint of the request."""
        return cls.of_parts(request.placement_rules, request.affinity_spec)

    @classmethod
    def of_parts(cls, rules: tuple[Node, ...], affinity: AffinitySpec | None) -> Self | None:
        if not rules and affinity is None:
            return None
        found = cls(rules) if affinity is None else cls(rules, affinity.require_with, affinity.require_without)
        return found if found.searches else None

    @classmethod
    def parse(cls, form: Mapping[str, Any]) -> Self | None:
        """The inverse of `form`. Raises InvalidRequest."""
        affinity = form.get("affinity")
        rules = parse_rules(form.get("placement_rules"))
        return cls.of_parts(rules, None if affinity is None else parse_affinity(affinity))

    def form(self) -> dict[str, Any]:
        """Return the fields of a request that have these constraints."""
        affinity = AffinitySpec(self.require_with, self.require_without).form()
        fields = {"placement_rules": rules_form(self.rules), "affinity": affinity}
        return {name: value for name, value in fields.items() if value}

    def enforced(self, *, with_rules: bool) -> Self | None:
        """Without `with_rules`, as under `AFFINITY_MATCHING=preferred`, only the `require_*` tags remain."""
        if with_rules or not self.rules:
            return self
        return self.of_parts((), AffinitySpec(self.require_with, self.require_without))

    @cached_property
    def clauses(self) -> tuple[Clause, ...]:
        found = []
        for name, entries in (("require_with_tag", self.require_with), ("require_without_tag", self.require_without)):
            for entry in entries:
                search = Search(frozenset({(entry.key, entry.value)}))
                forbids = name == "require_without_tag"
                found.append(Clause(name=f"{name} {entry}", condition=entry, searches=(search,), forbids=forbids))
        for position, rule in enumerate(self.rules):
            about_instances = (leaf for leaf in leaves((rule,)) if leaf.resource is Resource.VIRTUAL_MACHINE)
            searches = tuple(Search(frozenset(leaf.tags.items()), leaf.within) for leaf in about_instances)
            found.append(Clause(f"placement_rules[{position}]", rule, searches))
        return tuple(found)

    @cached_property
    def searches(self) -> frozenset[Search]:
        return frozenset(search for clause in self.clauses for search in clause.searches)


@dataclass(frozen=True, slots=True, order=True)
class Break:
    """A constraint that held before another instance changed, and does not hold afterwards."""

    instance: str  # the uuid of the instance that has the constraint
    constraint: str
    by_arrival: bool  # false: it breaks because an instance or a tag leaves
    name: str = ""  # of that instance, if it is known

    @property
    def warning(self) -> str:
        cause = "arriving" if self.by_arrival else "leaving"
        return f"by {cause}, it breaks a rule of instance {self.name or self.instance}: {self.constraint}"


def warnings_of(breaks: Sequence[Break]) -> tuple[str, ...]:
    shown = tuple(broken.warning for broken in breaks[:WARNINGS_MAX])
    more = len(breaks) - len(shown)
    return (*shown, f"it breaks {more} more; `fleet rules check` lists them") if more else shown
