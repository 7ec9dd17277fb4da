"""Tag affinity: which instances of its namespace an instance must, must not, should or should not run beside.

The usual form has lists: `{"require_with_tag": ["role=web"], "prefer_without_tag": ["noisy"]}`. The deprecated form has
weights, of which only the sign counts: `{"db": 100, "noisy": -1}`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Self

from fleet.model.input_errors import Findings, invalid, kind_of, path_part, quoting_hint, shown
from fleet.model.scheduling.rules import tag_problem

RESERVED = ("require_with_tag", "require_without_tag", "prefer_with_tag", "prefer_without_tag")
ENTRIES_MAX = 64
WEIGHT_MAX = 2**63 - 1
DEPRECATED_EVENT = "deprecated weighted affinity specification accepted"
DEPRECATED_NOTE = (
    "weights are deprecated: a positive one now means prefer_with_tag, a negative one prefer_without_tag, "
    "its magnitude is ignored; write the lists instead"
)


@dataclass(frozen=True, slots=True)
class TagMatch:
    key: str
    value: str | None = None  # None: any value

    @classmethod
    def of(cls, text: str) -> Self:
        key, equals, value = text.partition("=")
        return cls(key.strip(), value.strip() if equals else None)

    def __str__(self) -> str:
        return self.key if self.value is None else f"{self.key}={self.value}"

    def matches(self, tags: Mapping[str, str]) -> bool:
        found = tags.get(self.key)
        return found is not None and (self.value is None or self.value == found)


Entries = tuple[TagMatch, ...]


@dataclass(frozen=True, slots=True)
class AffinitySpec:
    require_with: Entries = ()
    require_without: Entries = ()
    prefer_with: Entries = ()
    prefer_without: Entries = ()
    deprecated: bool = False  # it was given as weights
    given: Mapping[str, Any] = field(default_factory=dict, compare=False, repr=False)

    def __bool__(self) -> bool:
        return self.constrains or self.scores

    @property
    def constrains(self) -> bool:
        return bool(self.require_with or self.require_without)

    @property
    def scores(self) -> bool:
        return bool(self.prefer_with or self.prefer_without)

    @property
    def entries(self) -> Entries:
        return tuple(dict.fromkeys(self.require_with + self.require_without + self.prefer_with + self.prefer_without))

    def form(self) -> dict[str, list[str]]:
        """Return the JSON form with lists, without the empty ones."""
        lists = (self.require_with, self.require_without, self.prefer_with, self.prefer_without)
        return {name: list(map(str, entries)) for name, entries in zip(RESERVED, lists, strict=True) if entries}

    def deprecation(self) -> dict[str, Any]:
        """Return the payload of `DEPRECATED_EVENT`."""
        return {"affinity": dict(self.given), "mapped_to": self.form(), "note": DEPRECATED_NOTE}


def parse_affinity(value: object, path: str = "affinity") -> AffinitySpec:
    """Parse the field at `path`, or raise InvalidRequest with all its problems."""
    if isinstance(value, AffinitySpec):
        return value
    if not isinstance(value, dict):
        raise invalid(path, f"must be an object of lists or of weights, not {kind_of(value)}")
    if value.keys().isdisjoint(RESERVED):
        return _parse_weights(value, path)
    findings = Findings()
    lists: dict[str, Any] = {}
    for name, items in value.items():
        place = f"{path}.{path_part(name)}"
        if name not in RESERVED:
            findings.add(place, f"{shown(name)} cannot be combined with {', '.join(RESERVED)}; put it in one")
        elif not isinstance(items, list):
            findings.add(place, f"must be a list of tags, each 'key' or 'key=value', not {kind_of(items)}")
        elif len(items) > ENTRIES_MAX:
            findings.add(place, f"takes at most {ENTRIES_MAX} tags, not {len(items)}")
        else:
            entries = (_parse_entry(text, f"{place}[{at}]", findings) for at, text in enumerate(items))
            lists[name.removesuffix("_tag")] = tuple(dict.fromkeys(entries))
    findings.finish()
    return AffinitySpec(**lists, given=value)


def _parse_weights(value: Mapping[str, Any], path: str) -> AffinitySpec:
    if len(value) > ENTRIES_MAX:
        raise invalid(path, f"takes at most {ENTRIES_MAX} weights, not {len(value)}")
    findings = Findings()
    weights: dict[TagMatch, int] = {}
    for name, weight in value.items():
        place = f"{path}.{path_part(name)}"
        if type(weight) is not int:
            hint = f"; lists are called {', '.join(RESERVED)}" if isinstance(weight, list) else ""
            findings.add(place, f"the weight of {shown(name)} must be a whole number, not {kind_of(weight)}{hint}")
        elif abs(weight) > WEIGHT_MAX:
            findings.add(place, f"the weight of {shown(name)} is too large; only its sign counts, write 1 or -1")
        elif (entry := _parse_entry(name, place, findings)) and weight:
            weights.setdefault(entry, weight)
    findings.finish()
    preferred = tuple(entry for entry, weight in weights.items() if weight > 0)
    avoided = tuple(entry for entry, weight in weights.items() if weight < 0)
    return AffinitySpec(prefer_with=preferred, prefer_without=avoided, deprecated=bool(value), given=value)


def _parse_entry(text: object, place: str, findings: Findings) -> TagMatch | None:
    if not isinstance(text, str) or not text.strip():
        given = "an empty string" if isinstance(text, str) else kind_of(text)
        findings.add(place, f"must be a tag, 'key' or 'key=value', not {given}{quoting_hint(text)}")
        return None
    entry = TagMatch.of(text)
    if problem := tag_problem(entry.key, entry.value or ""):
        findings.add(place, problem)
    return entry
