"""Running the simulation from a seed or from a written script, and the shrinking of a failure."""

import logging
import random
import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import cache

import structlog
from hypothesis import HealthCheck, Phase, find, settings
from hypothesis import strategies as st
from hypothesis.database import InMemoryExampleDatabase, choices_to_bytes

from fleet.model.errors import FleetError
from tests.overlap.settling import settle_and_check
from tests.overlap.steps.base import Impossible
from tests.overlap.steps.catalogue import STEPS
from tests.overlap.swarm import random_lines
from tests.overlap.themes import GENERAL, Theme
from tests.overlap.violation import Violation
from tests.overlap.world import World


@dataclass
class Run:
    lines: list[str] = field(default_factory=list)  # the steps that were taken
    steps: int = 0  # including each single call, and the settling
    violation: Violation | None = None
    ledger: list[tuple] = field(default_factory=list)  # all rows at the end

    def report(self) -> str:
        return "\n    ".join([f"{self.violation}\nafter these steps and the settling:", *self.lines])


def explore(seed: int, theme: Theme = GENERAL) -> Run:
    return _run(lambda world: random_lines(world, random.Random(seed), theme))


def replay(lines: Iterable[str]) -> Run:
    return _run(lambda _world: lines)


def play(script: str) -> dict[str, str]:
    """Take the steps of a script, of which none may be refused, and settle. Raises `Violation`."""
    with simulated_world() as world:
        for line in script.strip().splitlines():
            take(world, line.partition("#")[0])
        return settle_and_check(world)


def take(world: World, line: str) -> str:
    """Take one step, check the invariants, and return the step's plainest line. A refusal is raised."""
    name, *words = line.split()
    try:
        return STEPS[name].run(world, *words) or line
    finally:
        for node in world.nodes.values():
            node.host.let_guests_write()
        world.end_step()


def _run(lines_for: Callable[[World], Iterable[str]]) -> Run:
    run = Run()
    with simulated_world() as world:
        try:
            for line in lines_for(world):
                run.lines.append(line)
                with suppress(Impossible, FleetError):
                    run.lines[-1] = take(world, line)
            settle_and_check(world)
        except Violation as violation:
            run.violation = violation
        except Exception as error:  # noqa: BLE001 - a crash is a finding like any other
            run.violation = _crash(error)
        run.steps = world.steps
        run.ledger = world.db.contents()
    return run


@contextmanager
def simulated_world() -> Iterator[World]:
    """The daemons log a bug and go on. Here that log line fails the run, and all others are dropped."""

    def fail_on_bug(_logger, _level, event):
        if isinstance(event.get("exc_info"), BaseException):
            raise _crash(event["exc_info"])
        raise structlog.DropEvent

    configuration = structlog.get_config()
    structlog.configure(processors=[fail_on_bug], wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    try:
        with closing(World()) as world:
            yield world
    finally:
        structlog.configure(**configuration)


def _crash(error: BaseException) -> Violation:
    return Violation(f"the code raised {type(error).__name__}", "".join(traceback.format_exception(error)))


def shrink(failed: Run) -> Run:
    """Let Hypothesis find a short part of the steps that still breaks the same rule.

    Its own generator cannot weight steps by the state of the world, so it gets the failure as a stored example.
    """

    @cache
    def replay_part(positions: Sequence[int]) -> Run:
        return replay(failed.lines[position] for position in positions)

    def fails_alike(positions: list[int]) -> bool:
        if positions != sorted(set(positions)):
            return False
        violation = replay_part(tuple(positions)).violation
        return violation is not None and violation.rule == failed.violation.rule

    count = len(failed.lines)
    # A list is stored as "one more" and an element, again and again. The surplus choice marks it as not yet shrunk.
    choices = [*(choice for position in range(count) for choice in (True, position)), False, False]
    database = InMemoryExampleDatabase()
    database.save(b"failure", choices_to_bytes(choices))
    only_shrink = settings(
        database=database,
        derandomize=False,
        phases=(Phase.reuse, Phase.shrink),
        deadline=None,
        suppress_health_check=list(HealthCheck),
    )
    shortest = find(st.lists(st.integers(0, count - 1)), fails_alike, settings=only_shrink, database_key=b"failure")
    return replay_part(tuple(shortest))
