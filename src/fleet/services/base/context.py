"""The dependencies of the services. `fleet.bootstrap` builds them once per process."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, NoReturn

from fleet.config import Settings
from fleet.ledger.db.database import Database
from fleet.model.errors import WorkerUnavailable
from fleet.placement.walk import DEADLINE_SECONDS
from fleet.queue.console import ConsoleChannel, SessionKind
from fleet.queue.jobs import WakeUp
from fleet.services.base.configuration import Configuration
from fleet.services.base.cpu_budget import CpuBudget
from fleet.services.base.failing import FailingNodes
from fleet.services.base.guest_cache import GuestCache
from fleet.services.base.namespace_limits import NamespaceLimits
from fleet.services.base.neighbours import NeighbourCache
from fleet.services.base.view_cache import ViewCache


def _no_queue(*_arguments: object) -> NoReturn:
    raise WorkerUnavailable("this process has no connection to the queue")


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    settings: Settings
    database: Database
    configuration: Configuration
    views: ViewCache
    neighbours: NeighbourCache
    guest_cache: GuestCache
    advice_guest_cache: GuestCache  # has a lock of its own, so that no admission waits for a question
    failing: FailingNodes
    namespace_limits: NamespaceLimits
    wake: Callable[[WakeUp], None]  # never blocks and never raises
    flush_wake_ups: Callable[[float], bool] = lambda _seconds: True
    fault: Callable[[str], None]  # a named fault point; only tests enable these
    seed: Callable[[], int]  # 63 random bits
    new_uuid: Callable[[], str]
    elapsed: Callable[[], float]  # monotonic seconds
    sleep: Callable[[float], None]
    uniform: Callable[[float, float], float]
    version: str
    walk_seconds: float = DEADLINE_SECONDS
    last_resorts: Collection[str] = ()  # cordoned nodes that count as open; only an evacuation sets them
    cpu_budget: CpuBudget = field(default_factory=CpuBudget)  # limits the search for remedies
    decided: Callable[[float, str], None] = lambda _seconds, _outcome: None  # observes each decision
    ask: Callable[[int, Mapping[str, Any]], Mapping[str, Any]] = _no_queue  # a request to a node's worker
    open_console: Callable[[int, str, SessionKind], ConsoleChannel] = _no_queue  # by node id and session


@dataclass(frozen=True, slots=True)
class ControlContext:
    """The part of `Context` that `fleet ctl` needs to work with nodes."""

    database: Database
    configuration: Configuration
    ask: Callable[[int, Mapping[str, Any]], Mapping[str, Any]]
    wake: Callable[[WakeUp], None]
    new_uuid: Callable[[], str]
    fault: Callable[[str], None] = lambda _point: None


NodeAccess = Context | ControlContext
