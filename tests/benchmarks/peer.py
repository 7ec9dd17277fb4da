"""The peer: an earlier release whose daemons run in turns with today's."""

import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TypeVar

from tests.benchmarks.figures import Figure
from tests.benchmarks.stage import Stage

T = TypeVar("T")
PEER = "5c5a996"
FLEET = "fleet"
PROCESSOR_TIME_RATIO_MAX = 1.10
# A virtual machine's speed drifts by a quarter within seconds. Short turns spread that over all variants of a round.
TURNS_PER_ROUND = 8


def peer_daemon(built: Stage, name: str) -> tuple[str, ...] | None:
    """Return the command of a daemon of the peer; None, with a printed reason, where git lacks that commit.

    The benchmarks import nothing of the peer, so its modules may have other names than today's.
    """
    archive = subprocess.run(
        ["git", "archive", PEER, "src", "daemons"], cwd=Path(__file__).parents[2], capture_output=True, check=False
    )
    if archive.returncode:
        print(f"  {PEER} is not measured: {archive.stderr.decode().strip()}")
        return None
    subprocess.run(["tar", "-x", "-C", built.folder], input=archive.stdout, check=True)
    return ("env", f"PYTHONPATH={built.folder}:{built.folder / 'src'}", sys.executable, "-P", "-m", f"daemons.{name}")


def in_rotation(names: Sequence[str], rounds: int) -> Iterator[str]:
    """Yield each name once a round. Each round begins with the next name, so that none always has the first turn."""
    for number in range(rounds):
        first = number % len(names)
        yield from names[first:]
        yield from names[:first]


def by_round(turns: Sequence[T]) -> list[Sequence[T]]:
    return [turns[first : first + TURNS_PER_ROUND] for first in range(0, len(turns), TURNS_PER_ROUND)]


def against_peer(name: str, own: Figure, peers: Figure) -> Figure:
    """The ratio of two processor times, with its bar."""
    return Figure(
        name=f"{name}: {FLEET} / {PEER}", value=own.value / peers.value, unit="", at_most=PROCESSOR_TIME_RATIO_MAX
    )
