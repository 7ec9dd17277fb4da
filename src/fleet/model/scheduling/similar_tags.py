"""Constraints on a tag that nothing has, while a similar one is in use. They hold everywhere, or nowhere."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from fleet.model.input_errors import shown
from fleet.model.scheduling.affinity import AffinitySpec, TagMatch
from fleet.model.scheduling.rules import Node, Resource, leaves

CHECKED_MAX: Final = 10
LETTERS_MIN: Final = 3  # in shorter words, one letter makes another word
LETTERS_MAX: Final = 64
_SEPARATORS: Final = re.compile(r"[-_. ]")


def tags_named(rules: tuple[Node, ...], affinity: AffinitySpec | None) -> list[TagMatch]:
    entries = affinity.entries if affinity else ()
    return [*dict.fromkeys([*_named_by_rules(rules, Resource.VIRTUAL_MACHINE), *entries])]


def labels_named(rules: tuple[Node, ...]) -> list[TagMatch]:
    return [*dict.fromkeys(_named_by_rules(rules, Resource.METAL_SERVER))]


def _named_by_rules(rules: tuple[Node, ...], resource: Resource) -> list[TagMatch]:
    return [TagMatch(*pair) for rule in leaves(rules) if rule.resource is resource for pair in rule.tags.items()]


def similar_tag_warnings(named: Sequence[TagMatch], in_use: Iterable[tuple[str, str]], lack: str) -> list[str]:
    """`lack` begins each warning, as in `no node has the label`."""
    values: dict[str, set[str]] = defaultdict(set)
    for key, value in in_use:
        values[key].add(value)
    unused = [tag for tag in named if tag.key not in values or not (tag.value is None or tag.value in values[tag.key])]
    warnings = []
    for tag in unused[:CHECKED_MAX]:
        similar = min(map(str, _similar(tag, values)), default=None)
        if similar is not None:
            warnings.append(
                f"{lack} {shown(tag)}, so the constraint on it matches nothing; did you mean {shown(similar)}?"
            )
    return warnings


def _similar(tag: TagMatch, values: dict[str, set[str]]) -> Iterator[TagMatch]:
    for key, of_key in values.items():
        if not _is_slip(tag.key, key):
            continue
        if tag.value is None:
            yield TagMatch(key)
        else:
            yield from (TagMatch(key, value) for value in of_key if _is_slip(tag.value, value))


def _is_slip(typed: str, known: str) -> bool:
    """Whether they differ only in case, separators, one missing letter or two swapped ones.

    Another letter or digit is no slip: `shard=2` and `zone=b` are meant to differ from `shard=1` and `zone=a`.
    """
    if max(len(typed), len(known)) > LETTERS_MAX:
        return typed.casefold() == known.casefold()
    short, long = sorted((_SEPARATORS.sub("", text.casefold()) for text in (typed, known)), key=len)
    if short == long:
        return True
    if len(short) < LETTERS_MIN or len(long) > len(short) + 1:
        return False
    at = next((at for at, letter in enumerate(short) if letter != long[at]), len(short))
    if len(long) > len(short):
        return long[at].isalpha() and long[at + 1 :] == short[at:]
    pair = long[at : at + 2]
    return pair.isalpha() and short[at:] == pair[::-1] + long[at + 2 :]
