"""`sf-resources` ends a snapshot's copy whose scratch space runs out while its worker is dead or frozen."""

from concurrent.futures import Future
from functools import partial
from threading import Event
from typing import Final

from fleet.hypervisor.contract import Hypervisor
from fleet.telemetry import get_logger, logged_errors
from fleet.time_limit import in_thread

LOOK_SECONDS: Final = 1.0
IDLE_LOOK_SECONDS: Final = 5.0  # while there is no copy

_log = get_logger(__name__)


class ScratchWatch:
    """Each copy is checked in its own thread, so that a pool that hangs does not hide another that fills."""

    def __init__(self, driver: Hypervisor) -> None:
        self._driver = driver
        self._checks: dict[str, Future[None]] = {}  # by the domain's uuid

    def run(self, stop: Event) -> None:
        while not stop.wait(LOOK_SECONDS if self._checks else IDLE_LOOK_SECONDS):
            with logged_errors(_log, "guests.unknown", "guests.broke"):
                self.look()

    def look(self) -> None:
        self._checks = {uuid: check for uuid, check in self._checks.items() if not check.done()}
        for uuid in self._driver.served_domains() - self._checks.keys():
            self._checks[uuid] = in_thread("check-scratch", partial(self._check, uuid))

    def _check(self, uuid: str) -> None:
        with logged_errors(_log, "snapshot.scratch_unknown", instance_id=uuid):
            if self._driver.end_copy_without_room(uuid):
                _log.warning("snapshot.ended_without_room", instance_id=uuid)
