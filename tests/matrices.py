"""The mark `matrix`: outside `./dev soak`, a test runs only enough cases to have each value of each parameter.

Combinatorial testing calls this each-choice coverage. The selection depends only on the order of the cases, so every
process and every run makes the same.
"""

from collections import Counter, defaultdict
from collections.abc import Hashable, Mapping, Sequence

import pytest


def each_choice(cases: Sequence[Mapping[str, object]], *, for_each: str | None = None) -> list[int]:
    """Return the positions of cases that together have each value of each parameter: a greedy set cover.

    Each value of the parameter `for_each` gets such a cover of its own.
    """
    choices = []
    for case in cases:
        group = None if for_each is None else _identity(case[for_each])
        choices.append({(group, name, _identity(value)) for name, value in case.items()})
    missing = set().union(*choices)
    uses: Counter[Hashable] = Counter()

    def merit(position: int) -> tuple[int, int]:
        # The tie-break makes the values of a short parameter take turns.
        return len(choices[position] & missing), -sum(uses[choice] for choice in choices[position])

    selected = []
    while missing:
        best = max(range(len(cases)), key=merit)
        selected.append(best)
        missing.difference_update(choices[best])
        uses.update(choices[best])
    return sorted(selected)


def left_to_soak(items: Sequence[pytest.Item]) -> set[pytest.Item]:
    """Return the cases of tests marked `matrix` that the selection does not need."""
    matrices = defaultdict(list)
    for item in items:
        if item.get_closest_marker("matrix") and hasattr(item, "callspec"):
            matrices[item.parent, item.originalname].append(item)
    left = set()
    for cases in matrices.values():
        options = cases[0].get_closest_marker("matrix").kwargs
        selected = each_choice([case.callspec.params for case in cases], **options)
        left.update(case for position, case in enumerate(cases) if position not in selected)
    return left


def _identity(value: object) -> Hashable:
    try:
        hash(value)
    except TypeError:
        return id(value)
    return type(value), value  # 0 and False are equal, but different cases
