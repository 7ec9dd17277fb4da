"""What every use case needs, handed in: nothing here is built or looked up by a service."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from fleet.config import Settings
from fleet.ledger.db.database import Database
from fleet.model.errors import WorkerUnavailable
from fleet.queue.jobs import WakeUp
from fleet.services.explaining.remedies import CpuBudget
from fleet.services.runtime.configuration import Configuration
from fleet.services.scheduling.failing import FailingNodes
from fleet.services.scheduling.neighbours import NeighbourCache
from fleet.services.scheduling.snapshots import SnapshotCache


def _ask_nobody(_node_id: int, _question: Mapping[str, Any]) -> Mapping[str, Any]:
    raise WorkerUnavailable("there is no queue to ask over")


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """One process's view of the services. Built by `fleet.bootstrap`, once, after the fork.

    `wake` never raises and never waits: a wake-up that cannot be put is found by the sweeper; `flush_wake_ups` waits,
    for so many seconds, until those on their way are put. `fault` is a named fault point: it does
    nothing unless a test of failures turned it on. `seed` makes 63-bit seeds, `new_uuid` dashed uuids, `elapsed` is a
    monotonic clock in seconds. `allowance` bounds what the remedies of refused creates may cost. `decided` is told how
    many seconds each decision took, reading what it saw included, and its outcome. `ask` puts a question to a node's
    worker and returns its answer.
    """

    settings: Settings
    database: Database
    configuration: Configuration
    snapshots: SnapshotCache
    neighbours: NeighbourCache
    failing: FailingNodes
    wake: Callable[[WakeUp], None]
    flush_wake_ups: Callable[[float], bool]
    fault: Callable[[str], None]
    seed: Callable[[], int]
    new_uuid: Callable[[], str]
    elapsed: Callable[[], float]
    sleep: Callable[[float], None]
    uniform: Callable[[float, float], float]
    version: str
    allowance: CpuBudget = field(default_factory=CpuBudget)
    decided: Callable[[float, str], None] = lambda _seconds, _outcome: None
    ask: Callable[[int, Mapping[str, Any]], Mapping[str, Any]] = _ask_nobody
