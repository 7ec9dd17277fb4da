"""Means over seeds, and differences to the first strategy, paired by seed, with 95 % confidence intervals."""

import math
from collections.abc import Iterator, Mapping, Sequence
from statistics import fmean, stdev
from typing import Any, Final, NamedTuple

from fleet.simulation.run import RunResult

# Quantiles of Student's t at 0.975 for 1 to 30 degrees of freedom.
_T: Final = (
    *(12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228),
    *(2.201, 2.179, 2.160, 2.145, 2.131, 2.120, 2.110, 2.101, 2.093, 2.086),
    *(2.080, 2.074, 2.069, 2.064, 2.060, 2.056, 2.052, 2.048, 2.045, 2.042),
)
_Z: Final = 1.959964


class Estimate(NamedTuple):
    mean: float | None
    difference: float | None  # None for the first strategy
    half_width: float | None  # of the difference's interval; None with one seed

    @property
    def significant(self) -> bool:
        return self.half_width is not None and abs(self.difference or 0) > self.half_width


def compare(results: Sequence[RunResult]) -> dict[str, dict[str, Estimate]]:
    """Return the estimates by figure and strategy. Every strategy must have the same seeds in the same order."""
    runs: dict[str, list[dict[str, Any]]] = {}
    for result in results:
        runs.setdefault(result.strategy, []).append(dict(_numbers(result.figures)))
    baseline = runs[results[0].strategy]

    def estimate(name: str, own: list[dict[str, Any]]) -> Estimate:
        # A missing figure, such as a refusal code that never occurred, is zero. None is an undefined ratio.
        pairs = [(run.get(name, 0), base.get(name, 0)) for run, base in zip(own, baseline, strict=True)]
        values = [value for value, _ in pairs if value is not None]
        differences = [value - base for value, base in pairs if own is not baseline and None not in (value, base)]
        count = len(differences)
        return Estimate(
            round(fmean(values), 4) if values else None,
            round(fmean(differences), 4) if differences else None,
            round(student_t(count - 1) * stdev(differences) / math.sqrt(count), 4) if count > 1 else None,
        )

    names = dict.fromkeys(name for own in runs.values() for run in own for name in run)
    return {name: {strategy: estimate(name, own) for strategy, own in runs.items()} for name in names}


def student_t(degrees: int) -> float:
    """Return the quantile at 0.975; above 30 degrees, from its expansion around the normal quantile."""
    return _T[degrees - 1] if degrees <= len(_T) else _Z + (_Z**3 + _Z) / (4 * degrees)


def _numbers(figures: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, float | None]]:
    for name, value in figures.items():
        if isinstance(value, Mapping):
            yield from _numbers(value, f"{prefix}{name}.")
        elif not isinstance(value, str):
            yield prefix + name, value
