"""The peer: the wheel of the previous release, whose daemons run in turns with today's."""

import json
import statistics
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, TypeVar

from tests.benchmarks.figures import Figure
from tests.support.programs.releases import TODAY, Release, installed
from tests.support.scale import large_fleet
from tests.support.scale.production_site import Node, ProductionSite, production_site

T = TypeVar("T")
PEER = "2c87721d"  # release 0.4.0
FLEET = TODAY.name
COST_RATIO_MAX = 1.10
CREATE_RATIO_MAX = 1.05  # for mixed creates, and for a whole create
# A virtual machine's speed drifts by a quarter within seconds. Short turns spread that over all variants of a round.
TURNS_PER_ROUND = 8
CALL_SECONDS_MAX = 900


def peer_release() -> Release | None:
    """None, with a printed reason, where git lacks the commit."""
    folder = installed(PEER)
    if folder is None:
        print(f"  {PEER} is not measured: its wheel needs the git history")
        return None
    return Release(PEER, folder)


@contextmanager
def sites_with_fleets(
    releases: Sequence[Release], nodes: int, backend: str = "simulated"
) -> Iterator[list[tuple[ProductionSite, list[Node]]]]:
    """Yield a site of each release with its nodes. The fleets are built at the same time."""
    with ExitStack() as stack:
        sites = [stack.enter_context(production_site(release)) for release in releases]
        with ThreadPoolExecutor() as pool:
            fleets = list(pool.map(partial(large_fleet.build, nodes=nodes, backend=backend), sites))
        yield list(zip(sites, fleets, strict=True))


def in_rotation(names: Sequence[T], rounds: int) -> Iterator[T]:
    """Yield each name once a round. Each round begins with the next name, so that none always has the first turn."""
    for number in range(rounds):
        first = number % len(names)
        yield from names[first:]
        yield from names[:first]


def by_round(turns: Sequence[T], per_round: int = TURNS_PER_ROUND) -> list[Sequence[T]]:
    return [turns[first : first + per_round] for first in range(0, len(turns), per_round)]


def against_peer(name: str, own: Figure, peers: Figure, at_most: float = COST_RATIO_MAX) -> Figure:
    """The ratio of two costs, with its bar."""
    return Figure(name=f"{name}: {FLEET} / {PEER}", value=own.value / peers.value, unit="", at_most=at_most)


def costs_and_ratio(
    name: str, turns: Mapping[str, list[float]], unit: str, at_most: float = COST_RATIO_MAX
) -> list[Figure]:
    """The median cost of each release's turns, and their ratio if the peer has run."""
    costs = {
        release: Figure(name=f"{name}: {release}", value=statistics.median(values), unit=unit, rounds=values)
        for release, values in turns.items()
    }
    ratios = [against_peer(name, costs[FLEET], costs[PEER], at_most)] if PEER in costs else []
    return [*costs.values(), *ratios]


def results_in_turns(
    releases: Sequence[Release], rounds: int, function: Callable[..., Any], *arguments: int
) -> dict[str, list[Any]]:
    """Call a function with the code of each release, each time in a new process. Its result passes through JSON.

    The function's module may import only those names of fleet that the peer has too.
    """
    call = f"module.{function.__name__}(*{arguments})"
    program = f"import json, {function.__module__} as module; print(json.dumps({call}))"
    results: dict[str, list[Any]] = {release.name: [] for release in releases}
    for release in in_rotation(releases, rounds):
        printed = subprocess.check_output(release.python("-c", program), timeout=CALL_SECONDS_MAX)
        results[release.name].append(json.loads(printed))
    return results
