"""The interfaces of stages and strategies, and their discovery.

Each module in `stages/` defines a `STAGE`, and each in `strategies/` a `STRATEGY`; the file name is its public name.
Installed packages add strategies through the entry point group `fleet.strategies`. An incomplete module stops the
process at start-up.
"""

import importlib
import pkgutil
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from importlib.metadata import EntryPoint, entry_points
from types import ModuleType
from typing import Any, TypeAlias

import numpy as np
from numpy.typing import NDArray

from fleet.model.config.cluster_config import parse_cluster_value
from fleet.model.errors import InvalidRequest, InvariantViolation, StrategyUnavailable
from fleet.model.input_errors import refusal_of
from fleet.model.spelling import suggestion
from fleet.placement.columns import Floats, Indexes, Ints, Mask
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery


@dataclass(frozen=True, slots=True)
class DropReason:
    """Why a stage drops a node. `code` is public API; `meaning` completes "dropped because …"."""

    code: str
    meaning: str


Drops: TypeAlias = Sequence[tuple[DropReason, Mask]]  # a node's reason is the first whose mask contains it
Figures: TypeAlias = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Example:
    """A test case that also appears in the reference. Without a `reason`, the node is kept.

    `request` and `node` override a small request and an idle node `n1` (`tests/documents.py`). `others` adds nodes.
    """

    text: str
    reason: DropReason | None = None
    request: Mapping[str, Any] = field(default_factory=dict)
    node: Mapping[str, Any] = field(default_factory=dict)
    config: Mapping[str, Any] = field(default_factory=dict)
    instances: Sequence[Mapping[str, Any]] = ()
    others: Sequence[Mapping[str, Any]] = ()
    networks: Sequence[Mapping[str, Any]] = ()  # cluster networks


@dataclass(frozen=True, slots=True, kw_only=True)
class _StageBase:
    order: float  # position in the pipeline; 11.5 runs between 11 and 12
    reasons: tuple[DropReason, ...]  # each needs an example
    examples: tuple[Example, ...]
    figures: Callable[[PlacementQuery, FleetColumns, int], Figures]  # explains one node; called only on demand


@dataclass(frozen=True, slots=True, kw_only=True)
class Filter(_StageBase):
    """A stage that drops nodes. `drops` works on whole columns, and returns None if the stage does not apply.

    `flags` marks kept nodes in explanations. If `may_yield` is true, the stage is ignored rather than cause a refusal.
    With `yields_to_pressure`, it is then also ignored rather than leave only nodes under pressure.
    `warnings` go to the caller whatever the outcome.
    """

    drops: Callable[[PlacementQuery, FleetColumns], Drops | None]
    flags: Callable[[PlacementQuery, FleetColumns], Mapping[str, Mask]] = lambda *_: {}
    may_yield: Callable[[PlacementQuery, FleetColumns], bool] = lambda *_: False
    yields_to_pressure: bool = False
    warnings: Callable[[PlacementQuery, FleetColumns], Sequence[str]] = lambda *_: ()
    capacity: bool = False  # its refusal means "no capacity now"
    sheds_load: bool = False  # it never moves a placement away from the scorer's winners
    spares_resize_home: bool = False  # the current node of a resized instance is exempt
    refusal: str = "out_of_capacity"  # the code when it drops the last node


@dataclass(frozen=True, slots=True, kw_only=True)
class Scorer(_StageBase):
    """A stage that keeps the nodes with the highest score. `score` returns None if the stage does not apply."""

    score: Callable[[PlacementQuery, FleetColumns], Ints | None]


@dataclass(frozen=True, slots=True)
class NamedStage:
    name: str
    stage: Filter | Scorer
    text: str


@dataclass(frozen=True, slots=True)
class Ordering:
    """`bands` says that the order ignores the request, and is a draw by weight among the nodes of each band.

    The creates of a batch can then share it. Only built-in strategies can say so.
    """

    ranked: Indexes  # every candidate once, best first
    weights: Floats
    note: Callable[[int], str]  # a few words for the summary, by position in `ranked`
    figures: Callable[[int], Figures]  # by node index
    bands: NDArray[np.int16] | None = None  # aligned with `ranked`

    def among(self, candidates: Mask) -> "Ordering | None":
        """Return the order for another request on the same frame and seed. None: the strategy must compute it."""
        places = np.flatnonzero(candidates[self.ranked])
        if self.bands is None or len(places) < np.count_nonzero(candidates):
            return None
        return Ordering(
            ranked=self.ranked[places],
            weights=self.weights[places],
            note=lambda place: self.note(int(places[place])),
            figures=self.figures,
            bands=self.bands[places],
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Strategy:
    """`order(query, frame, candidates, seed)` ranks the nodes that fit. `axis` names the figure that it sorts by.

    With `uses_mix`, the frame has the mix of recent requests. Without it, the mix may be empty.
    After a locked row, the nodes are tried in random order; with a `shuffle_window`, each is one of that many best.
    """

    order: Callable[[PlacementQuery, FleetColumns, Indexes, int], Ordering]
    axis: str
    highest_first: bool = False
    uses_mix: bool = False
    shuffle_window: int | None = None


@dataclass(frozen=True, slots=True)
class NamedStrategy:
    name: str
    strategy: Strategy
    text: str
    origin: str = ""  # the package that provides it; empty if built in

    def order(self, query: PlacementQuery, frame: FleetColumns, candidates: Indexes, seed: int) -> Ordering:
        """Run the strategy. Raises InvariantViolation if it fails or changes the set of candidates."""
        candidates.flags.writeable = False
        ordering = self._call(self.strategy.order, query, frame, candidates, seed)
        if problem := _ordering_problem(ordering, candidates, frame):
            raise self._error(problem)
        note = partial(self._call, ordering.note)
        figures = partial(self._call, ordering.figures)
        bands = None if self.origin else ordering.bands
        return Ordering(ranked=ordering.ranked, weights=ordering.weights, note=note, figures=figures, bands=bands)

    def _call(self, function: Callable[..., Any], *args: object) -> Any:
        try:
            return function(*args)
        except Exception as error:
            raise self._error(f"it failed with {error!r}") from error

    def _error(self, problem: str) -> InvariantViolation:
        package = f" of {self.origin}" if self.origin else ""
        return InvariantViolation(f"strategy {self.name}{package}: {problem}")


def _ordering_problem(ordering: object, candidates: Indexes, frame: FleetColumns) -> str:
    if not isinstance(ordering, Ordering):
        return f"it returned {type(ordering).__name__}, not an Ordering"
    ranked = np.asarray(ordering.ranked)
    weights = np.asarray(ordering.weights)
    if ranked.dtype.kind != "i" or ranked.ndim != 1:
        return "its ranking is not a column of node indexes"
    if weights.shape != ranked.shape or weights.dtype.kind != "f" or not np.isfinite(weights).all():
        return "its weights are not one finite number for each ranked node"
    if len(ranked) and not 0 <= int(ranked.min()) <= int(ranked.max()) < len(frame):
        return f"it ranked a node that does not exist: indexes end at {len(frame) - 1}"
    seen = frame.mask(ranked)
    distinct = np.count_nonzero(seen)
    fitting = np.count_nonzero(seen[candidates])
    if distinct != len(ranked):
        return f"it ranked {len(ranked) - distinct} nodes more than once"
    if not fitting == distinct == len(candidates):
        return f"of {len(candidates)} nodes that fit it ranked {fitting}, and {distinct - fitting} that do not fit"
    return ""


def _public_modules(package: str) -> list[tuple[str, ModuleType]]:
    names = sorted(item.name for item in pkgutil.iter_modules(importlib.import_module(package).__path__))
    return [(name, importlib.import_module(f"{package}.{name}")) for name in names if not name.startswith("_")]


@cache
def all_stages() -> tuple[NamedStage, ...]:
    return read_stages(_public_modules("fleet.placement.stages"))


def read_stages(modules: Iterable[tuple[str, ModuleType]]) -> tuple[NamedStage, ...]:
    """Return the stages in pipeline order. Raises InvariantViolation with the problems of all modules."""
    stages: dict[float, NamedStage] = {}
    problems = []
    for name, module in modules:
        stage = getattr(module, "STAGE", None)
        text = (module.__doc__ or "").strip()
        if not isinstance(stage, Filter | Scorer):
            problems.append(f"stage {name} has no STAGE")
            continue
        if not text.startswith(f"{name}:"):
            problems.append(f"stage {name} has no docstring '{name}: …'")
        problems += [f"stage {name} has no {part}" for part in ("reasons", "examples") if not getattr(stage, part)]
        tested = {example.reason for example in stage.examples}
        problems += [f"stage {name} has no example of reason {one.code}" for one in stage.reasons if one not in tested]
        if stage.order in stages:
            problems.append(f"stages {stages[stage.order].name} and {name} both have order {stage.order}")
        stages[stage.order] = NamedStage(name, stage, text)
    if problems:
        raise InvariantViolation("; ".join(problems))
    return tuple(stages[order] for order in sorted(stages))


@cache
def own_strategies() -> Mapping[str, NamedStrategy]:
    strategies = {}
    for file_name, module in _public_modules("fleet.placement.strategies"):
        name = file_name.replace("_", "-")
        strategy = getattr(module, "STRATEGY", None)
        if not isinstance(strategy, Strategy) or not (module.__doc__ or "").startswith(f"{name}:"):
            raise InvariantViolation(f"strategy {name} has no STRATEGY or no docstring '{name}: …'")
        strategies[name] = NamedStrategy(name, strategy, (module.__doc__ or "").strip())
    return strategies


@cache
def all_strategies() -> Mapping[str, NamedStrategy]:
    return read_strategies(entry_points(group="fleet.strategies"), own_strategies())


def read_strategies(points: Iterable[EntryPoint], built_in: Mapping[str, NamedStrategy]) -> dict[str, NamedStrategy]:
    """Return the built-in and installed strategies. Raises InvariantViolation with all unusable entry points."""
    strategies = dict(built_in)
    problems = []
    for point in sorted(points, key=lambda point: (point.name, point.value)):
        origin = point.value if point.dist is None else f"{point.dist.name} {point.dist.version}"
        subject = f"strategy {point.name!r} of {origin} ({point.value})"
        if other := strategies.get(point.name):
            problems.append(f"{subject}: the name is taken by {other.origin or 'the product'}")
            continue
        try:
            parse_cluster_value("PLACEMENT_STRATEGY", point.name)
            loaded = point.load()
        except Exception as error:  # noqa: BLE001 - importing a third-party package can raise anything
            problems.append(f"{subject}: {error}")
            continue
        if isinstance(strategy := getattr(loaded, "STRATEGY", loaded), Strategy):
            text = importlib.import_module(point.module).__doc__ or ""
            strategies[point.name] = NamedStrategy(point.name, strategy, text.strip(), origin)
        else:
            problems.append(f"{subject}: must be a Strategy or a module that defines STRATEGY")
    if problems:
        raise InvariantViolation("; ".join([*problems, "repair or uninstall the package"]))
    return strategies


def strategy_named(name: str, field_name: str = "strategy") -> NamedStrategy:
    """Return the strategy that a user named, or raise InvalidRequest."""
    known = all_strategies()
    if name not in known:
        message = f"no strategy is called {name[:63]!r}; installed: {', '.join(sorted(known))}{suggestion(name, known)}"
        raise refusal_of([{"field": field_name, "message": message}])
    return known[name]


def uses_mix(name: str) -> bool:
    """Return False for an unknown name, which the decision then refuses."""
    named = all_strategies().get(name)
    return named is not None and named.strategy.uses_mix


def shuffle_window(name: str) -> int | None:
    return all_strategies()[name].strategy.shuffle_window


def strategy_problems(body: object, reported: Iterable[Mapping[str, str]]) -> Sequence[Mapping[str, str]]:
    """Return the error for an unknown strategy in an invalid body. The request model only checks the name's syntax."""
    name = body.get("strategy") if isinstance(body, Mapping) else None
    if name and isinstance(name, str) and all(problem["field"] != "strategy" for problem in reported):
        try:
            strategy_named(name)
        except InvalidRequest as error:
            return list(error.extra["errors"])
    return ()


def cluster_strategy(name: str) -> NamedStrategy:
    """Return the cluster's strategy. It may be missing here although the process that set the key had it."""
    known = all_strategies()
    if name not in known:
        message = (
            f"the strategy {name[:63]!r} of PLACEMENT_STRATEGY is not installed in this process; "
            f"installed: {', '.join(sorted(known))}. Install its package, change the key, or set `strategy` in the "
            "request"
        )
        raise StrategyUnavailable(message, strategy=name, installed=sorted(known))
    return known[name]
