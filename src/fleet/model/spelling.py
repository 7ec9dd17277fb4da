"""What a misspelled name may have meant."""

import re
from bisect import bisect
from collections.abc import Iterable, Sequence
from difflib import SequenceMatcher
from typing import Final

SUGGESTED_MAX: Final = 3
COMPARED_MAX: Final = 1000  # a comparison is slow, and a fleet can have 10,000 names
LENGTH_MAX: Final = 100
_SEPARATORS: Final = re.compile(r"[-_. ]")
_COUNTERS: Final = re.compile(r"\d+|(?<=[-_. ])[A-Za-z]$")


def nearest(name: str, known: Iterable[str], similarity_min: float = 0.6) -> list[str]:
    """Return the most similar of the `known` names; several only if they are equally similar.

    Case and separators do not count, so `hosta` means `host-a` and not also `host-b`.
    """
    wanted = _letters(name)
    if not wanted or len(wanted) > LENGTH_MAX:
        return []
    candidates = sorted((_letters(other), other) for other in set(known))
    start = max(0, min(bisect(candidates, (wanted,)) - COMPARED_MAX // 2, len(candidates) - COMPARED_MAX))
    matcher = SequenceMatcher(b=wanted)
    best = similarity_min
    found: list[str] = []
    for letters, other in candidates[start : start + COMPARED_MAX]:
        matcher.set_seq1(letters)
        if matcher.quick_ratio() < best:
            continue
        similarity = matcher.ratio()
        if similarity > best:
            best = similarity
            found = []
        if similarity == best:
            found.append(other)
    return found[:SUGGESTED_MAX]


def nearest_but_siblings(name: str, known: Iterable[str]) -> list[str]:
    """For instances and nodes. `db-2` is no misspelling of `db-1`, and the command may be about to destroy it."""
    stem = _stem(name)
    return nearest(name, (other for other in known if _stem(other) != stem or _letters(other) == _letters(name)))


def did_you_mean(names: Sequence[str]) -> str:
    """Return the ending of a message: `; did you mean a or b?`, or an empty string."""
    return f"; did you mean {' or '.join(names)}?" if names else ""


def suggestion(name: str, known: Iterable[str], similarity_min: float = 0.6) -> str:
    return did_you_mean(nearest(name, known, similarity_min))


def _stem(name: str) -> str:
    """Replace what counts the members of a series: each number, and a single letter as the last word."""
    return _letters(_COUNTERS.sub("#", name))


def _letters(name: str) -> str:
    return _SEPARATORS.sub("", name.casefold())
