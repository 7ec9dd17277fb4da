"""Runs a plan of faults, and shrinks a plan that breaks an invariant."""

import logging
import math
import sys
import traceback
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from functools import partial
from textwrap import indent, shorten

import structlog

from tests.overlap.violation import Violation
from tests.overlap.year.faults import FAULTS
from tests.overlap.year.invariants import HEALING_SECONDS, WATCHFUL_STRIDE_SECONDS, Invariants
from tests.overlap.year.libvirt import START_SECONDS
from tests.overlap.year.machine import Machine
from tests.overlap.year.plans import DAY_SECONDS, Fault, Plan
from tests.overlap.year.site import Site

INSTALL_SECONDS = 120
CLOSER_LOOK_SECONDS = 600  # a long stride can leave work half done
ROUNDS_OF_FAULT_MAX = 3000
RECEIVER_SECONDS_MAX = 900
HISTORY_LINES = 60


@dataclass
class Run:
    plan: Plan
    violation: Violation | None = None
    history: list[str] = field(default_factory=list)
    days: float = 0
    rounds: int = 0
    longest_recovery_seconds: float = 0

    def report(self) -> str:
        history = "\n".join(self.history[-HISTORY_LINES:])
        return f"{self.violation}\nplan:\n{indent(str(self.plan), '    ')}\nhistory:\n{indent(history, '    ')}"


def play(plan: Plan) -> Run:
    run = Run(plan)
    with _bugs_fail(), closing(Site(plan.host_count)) as site:
        year = _Year(site, plan)
        try:
            year.run()
        except Violation as violation:
            run.violation = violation
        except Exception as error:  # noqa: BLE001 - a crash is a finding like any other
            run.violation = _crash(error)
        run.history = [f"{_moment(at - site.began_at)} {shorten(text, 200)}" for at, text in site.history]
        run.days = (site.clock() - site.began_at) / DAY_SECONDS
        run.rounds = site.scheduler.rounds
        run.longest_recovery_seconds = year.invariants.longest_recovery_seconds
    return run


class _Year:
    def __init__(self, site: Site, plan: Plan) -> None:
        self.invariants = Invariants(site)
        self._site = site
        self._plan = plan
        self._ended = 0
        self._active = 0
        self._heals_by = math.inf

    def run(self) -> None:
        site = self._site
        self._install()
        for fault in self._plan.faults:
            site.scheduler.start(fault.kind, None, partial(self._suffer, fault))
        stride_seconds_max = 1.0
        while self._ended < len(self._plan.faults) or self._heals_by < math.inf:
            site.run_round(stride_seconds_max)
            stride_seconds_max = min(self.invariants.check(), self._check_healing())
            if site.scheduler.rounds > ROUNDS_OF_FAULT_MAX * len(self._plan.faults):
                raise Violation("the fleet never calms down", f"{site.scheduler.rounds} rounds")

    def _install(self) -> None:
        site = self._site
        while site.clock() < site.began_at + INSTALL_SECONDS:
            site.run_round(WATCHFUL_STRIDE_SECONDS)
        for number in range(1, len(site.machines) + 2):
            site.create_guest(f"g{number}", is_replica=number <= self._plan.replica_count)
            while len(site.ceph.owners) < number:
                site.run_round(1)
        site.history.clear()

    def _suffer(self, fault: Fault) -> None:
        site = self._site
        site.scheduler.wait_exactly(site.began_at + fault.day * DAY_SECONDS + fault.second - site.clock())
        site.scheduler.note_change()
        site.scheduler.wait_exactly(1)  # the daemons first make up for the long stride
        self._active += 1
        self._heals_by = math.inf
        FAULTS[fault.kind](self._victim(fault), fault.seconds)
        self._active -= 1
        self._ended += 1
        if not self._active:
            self._heals_by = site.clock() + HEALING_SECONDS
            site.scheduler.set_alarm(HEALING_SECONDS - CLOSER_LOOK_SECONDS)

    def _victim(self, fault: Fault) -> Machine:
        site = self._site
        if fault.host == "receiver":
            receivers = len(site.receivers)
            if site.has_received.wait_for(lambda: len(site.receivers) > receivers, RECEIVER_SECONDS_MAX):
                site.scheduler.wait_exactly(fault.seconds % (2 * START_SECONDS))  # before or after the start
            return site.receivers[min(receivers, len(site.receivers) - 1)]
        return site.machines[site.leader if fault.host == "leader" else fault.host]

    def _check_healing(self) -> float:
        """Return how far the clock may stride."""
        seconds_left = self._heals_by - self._site.clock()
        if seconds_left > CLOSER_LOOK_SECONDS:
            return math.inf
        left = list(self.invariants.unhealed())
        if not left:
            self._heals_by = math.inf
            return math.inf
        if seconds_left < 0:
            raise Violation("the fleet does not heal", "; ".join(left))
        return WATCHFUL_STRIDE_SECONDS


def shrink(failed: Run) -> Run:
    """Keep only the last days that still break the same rule, and then drop single faults."""

    def attempt(faults: list[Fault]) -> Run | None:
        run = play(failed.plan._replace(faults=faults))
        return run if run.violation and run.violation.rule == failed.violation.rule else None

    begun = [fault for fault in failed.plan.faults if fault.day <= failed.days]
    days = sorted({fault.day for fault in begun}, reverse=True)
    tails = ([fault for fault in begun if fault.day >= day] for day in days)
    shortest = next(filter(None, map(attempt, tails)), failed)
    for dropped in shortest.plan.faults:
        rest = [fault for fault in shortest.plan.faults if fault != dropped]
        shortest = (rest and attempt(rest)) or shortest
    return shortest


@contextmanager
def _bugs_fail() -> Iterator[None]:
    """The daemons log a bug and go on. Here that log line fails the run, and all others are dropped."""

    def fail_on_bug(_logger, _level, event):
        if event.get("exc_info"):
            raise _crash(sys.exception() if event["exc_info"] is True else event["exc_info"])
        raise structlog.DropEvent

    configuration = structlog.get_config()
    structlog.configure(processors=[fail_on_bug], wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    try:
        yield
    finally:
        structlog.configure(**configuration)


def _crash(error: BaseException) -> Violation:
    return Violation(f"the code raised {type(error).__name__}", "".join(traceback.format_exception(error)))


def _moment(seconds: float) -> str:
    day, second = divmod(round(seconds), DAY_SECONDS)
    return f"day {day} +{second}"
