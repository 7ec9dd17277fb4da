"""The peer: the previous release, whose daemons run in turns with today's. Each release has a ledger of its own."""

import json
import shutil
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, TypeVar

from tests.benchmarks.figures import Figure
from tests.deploy.images import cached
from tests.deploy.roots import REPOSITORY
from tests.support.programs.releases import TODAY, Release, installed
from tests.support.scale import large_fleet
from tests.support.scale.production_site import Node, ProductionSite, production_site

T = TypeVar("T")
PEER = "35f31f73"  # release 0.5.0
FLEET = TODAY.name
COST_RATIO_MAX = 1.10
CREATE_RATIO_MAX = 1.0  # for mixed creates, and for a whole create
# A virtual machine's speed drifts by a quarter within seconds. Short turns spread that over all variants of a round.
TURNS_PER_ROUND = 8
CALL_SECONDS_MAX = 900


def compared_releases() -> list[Release]:
    """Return today's release and the peer. Where git lacks the peer's commit, print that and leave the peer out.

    The peer's processes import the package `tests` of their own commit, so today's need not run with the peer's code.
    """
    wheel = installed(PEER)
    if wheel is None:
        print(f"  {PEER} is not measured: its wheel needs the git history")
        return [TODAY]

    def add_tests(folder: Path) -> None:
        shutil.copytree(wheel, folder)
        archive = subprocess.check_output(["git", "-C", REPOSITORY, "archive", PEER, "tests"])
        subprocess.run(["tar", "-xC", folder], input=archive, check=True)

    return [TODAY, Release(PEER, cached("peers", f"{PEER} {sys.version}", add_tests))]


@contextmanager
def sites_with_fleets(
    releases: Sequence[Release],
    nodes: int,
    backend: str = "simulated",
    guests: int = 20,
    settings: Mapping[str, str] | None = None,
) -> Iterator[list[tuple[ProductionSite, list[Node]]]]:
    """Yield a site of each release with its nodes. The fleets are built at the same time."""

    def build(site: ProductionSite) -> list[Node]:
        for key, value in (settings or {}).items():
            site.ctl("set-config", key, value)
        return large_fleet.build(site, nodes, guests, backend)

    with ExitStack() as stack:
        sites = [stack.enter_context(production_site(release)) for release in releases]
        with ThreadPoolExecutor() as pool:
            fleets = list(pool.map(build, sites))
        yield list(zip(sites, fleets, strict=True))


@contextmanager
def placing_sites(
    releases: Sequence[Release], nodes: int, guests: int = 0, settings: Mapping[str, str] | None = None
) -> Iterator[dict[str, ProductionSite]]:
    """Yield a site of each release whose API runs. Its nodes have no daemons, so one sample must last."""
    lasting = {"NODE_METRICS_MAX_AGE_SECONDS": "900", **(settings or {})}
    with sites_with_fleets(releases, nodes, guests=guests, settings=lasting) as fleets:
        for site, _ in fleets:
            site.start_api()
        yield {site.release.name: site for site, _ in fleets}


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


def costs_and_ratio(name: str, turns: Mapping[str, list[float]], unit: str) -> list[Figure]:
    """The median cost of each release's turns, and their ratio if the peer has run."""
    costs = {
        release: Figure(name=f"{name}: {release}", value=statistics.median(values), unit=unit, rounds=values)
        for release, values in turns.items()
    }
    ratios = [against_peer(name, costs[FLEET], costs[PEER])] if PEER in costs else []
    return [*costs.values(), *ratios]


def results_in_turns(
    releases: Sequence[Release], rounds: int, function: Callable[..., Any], *arguments: int
) -> dict[str, list[Any]]:
    """Call a function with the code of each release, each time in a new process. Its result passes through JSON.

    The peer calls its own version of the function.
    """
    call = f"module.{function.__name__}(*{arguments})"
    program = f"import json, {function.__module__} as module; print(json.dumps({call}))"
    results: dict[str, list[Any]] = {release.name: [] for release in releases}
    for release in in_rotation(releases, rounds):
        printed = subprocess.check_output(release.python("-c", program), timeout=CALL_SECONDS_MAX)
        results[release.name].append(json.loads(printed))
    return results
