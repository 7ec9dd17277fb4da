"""The result of the placement pipeline. It reserves nothing; admission does.

Names, reasons and figures are computed on first use from an immutable view, so an unexplained decision is cheap.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property
from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray


class Outcome(StrEnum):
    RANKED = "ranked"
    REFUSED = "refused"


@dataclass(frozen=True, eq=False)
class StageResult:
    name: str
    kept_indices: NDArray[np.intp]
    dropped_indices: NDArray[np.intp]
    names: Sequence[str] = field(repr=False)
    reason_of: Callable[[int], Mapping[str, Any]] = field(repr=False)  # reason and figures of a dropped node
    overridden: bool = False
    flagged: Mapping[str, NDArray[np.intp]] = field(default_factory=dict)  # kept nodes with a remark

    @cached_property
    def kept(self) -> tuple[str, ...]:
        return tuple(self.names[at] for at in self.kept_indices)

    @cached_property
    def dropped(self) -> Mapping[str, Mapping[str, Any]]:
        return {self.names[at]: self.reason_of(int(at)) for at in self.dropped_indices}

    def as_dict(self, limit: int | None = None) -> dict[str, Any]:
        out: dict[str, Any] = {
            "name": self.name,
            "kept": [self.names[at] for at in self.kept_indices[:limit]],
            "dropped": {self.names[at]: dict(self.reason_of(int(at))) for at in self.dropped_indices[:limit]},
        }
        if self.overridden:
            out["overridden"] = True
        if self.flagged:
            out["flagged"] = {flag: [self.names[at] for at in nodes[:limit]] for flag, nodes in self.flagged.items()}
        return out


class Evidence(Protocol):
    """The source of the `Decision` attributes of the same names. `masks` is `counts` as masks over the nodes."""

    @property
    def names(self) -> Sequence[str]: ...
    def stages(self) -> tuple[StageResult, ...]: ...
    def counts(self) -> Mapping[str, Mapping[str, int]]: ...
    def short_resources(self) -> tuple[str, ...]: ...
    def masks(self) -> Mapping[str, Mapping[str, NDArray[np.bool_]]]: ...
    def ordered_by(self, at: int) -> Mapping[str, Any]: ...
    def warnings(self) -> tuple[str, ...]: ...
    def overridden(self) -> tuple[str, ...]: ...
    def summary(self, decision: "Decision") -> str: ...
    def remedy(self, decision: "Decision") -> str: ...


@dataclass(frozen=True, eq=False)
class Decision:
    outcome: Outcome
    strategy: str
    seed: int
    ranked_indices: NDArray[np.intp]  # all nodes that fit, best first; the next two arrays are aligned with it
    ranked_weights: NDArray[np.float64]
    over_demand: NDArray[np.bool_]  # over the load target: skipped in the first pass
    evidence: Evidence = field(repr=False)
    code: str | None = None
    stage: str | None = None  # the stage that dropped the last node
    transient: bool = False

    @property
    def refused(self) -> bool:
        return self.outcome is Outcome.REFUSED

    @property
    def node_count(self) -> int:
        return len(self.evidence.names)

    @cached_property
    def ranked(self) -> tuple[str, ...]:
        names = self.evidence.names
        return tuple(names[at] for at in self.ranked_indices)

    @cached_property
    def weights(self) -> Mapping[str, float]:
        return dict(zip(self.ranked, (round(float(weight), 6) for weight in self.ranked_weights), strict=True))

    @cached_property
    def stages(self) -> tuple[StageResult, ...]:
        return self.evidence.stages()

    @cached_property
    def counts(self) -> Mapping[str, Mapping[str, int]]:
        """Dropped nodes by stage and reason. A node counts at its first failing stage."""
        return self.evidence.counts()

    @cached_property
    def short_resources(self) -> tuple[str, ...]:
        """The custom resources that the nodes lack which `counts` has under the stage `resources`."""
        return self.evidence.short_resources()

    @cached_property
    def warnings(self) -> tuple[str, ...]:
        return self.evidence.warnings()

    @cached_property
    def overridden(self) -> tuple[str, ...]:
        """The stages whose preference was not followed."""
        return self.evidence.overridden()

    @cached_property
    def summary(self) -> str:
        return self.evidence.summary(self)

    @cached_property
    def remedy(self) -> str:
        return self.evidence.remedy(self)

    def ordered_by(self, at: int) -> Mapping[str, Any]:
        """Return the figures that determined the rank of node `at`."""
        return self.evidence.ordered_by(at)

    def as_dict(self, limit: int | None = None) -> dict[str, Any]:
        """Return the JSON form, with at most `limit` nodes in each list."""
        names = self.evidence.names
        shown = [names[at] for at in self.ranked_indices[:limit]]
        out: dict[str, Any] = {
            "outcome": str(self.outcome),
            "code": self.code,
            "stage": self.stage,
            "transient": self.transient,
            "ranked": shown,
            "weights": dict(zip(shown, (round(float(weight), 6) for weight in self.ranked_weights), strict=False)),
            "strategy": self.strategy,
            "seed": self.seed,
            "stages": [stage.as_dict(limit) for stage in self.stages],
            "counts": {stage: dict(reasons) for stage, reasons in self.counts.items()},
            "summary": self.summary,
        }
        if self.refused and self.short_resources:
            out["short_resources"] = list(self.short_resources)
        if self.remedy:
            out["remedy"] = self.remedy
        if self.warnings:
            out["warnings"] = list(self.warnings)
        return out
