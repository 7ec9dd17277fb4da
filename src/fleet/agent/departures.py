"""`sf-resources` reports that a migrated guest has left, in case the worker is down.

libvirt completes a migration without the worker. A guest whose disks have no lock then stays paused until its source
reports that the domain has gone (`hypervisor/libvirt/guest/arrival.py`).
"""

from contextlib import suppress
from threading import Event
from typing import Final

from fleet.hypervisor.contract import Hypervisor
from fleet.model.driver_errors import HypervisorError
from fleet.services.base.calls import ControlPlane
from fleet.services.operations import departures
from fleet.telemetry import get_logger, logged_errors

LOOK_SECONDS: Final = 5.0

_log = get_logger(__name__)


class DepartureWatch:
    def __init__(self, control: ControlPlane, driver: Hypervisor) -> None:
        self._control = control
        self._driver = driver
        self._domain_set: frozenset[str] = frozenset()
        self._present: set[str] = set()
        self._unreported: set[str] = set()

    def run(self, stop: Event) -> None:
        while not stop.wait(LOOK_SECONDS):
            # The node's sample reports a libvirt that does not answer.
            with logged_errors(_log, "guests.unknown", "guests.broke"), suppress(HypervisorError):
                self.look()

    def look(self) -> None:
        domain_set = self._driver.domain_set()  # it is cached, so an idle node makes no call to libvirt
        if domain_set != self._domain_set:
            # A disk can move to another pool without a change of that set, so all guests count.
            present = {domain.uuid for domain in self._driver.domains() if domain.owned}
            self._unreported |= self._present - present
            self._present = present
            self._domain_set = domain_set
        for uuid in sorted(self._unreported):
            with logged_errors(_log, "departure.not_reported", instance_id=uuid):
                self._report(uuid)
                self._unreported.remove(uuid)

    def _report(self, uuid: str) -> None:
        operation_id = self._control.call(departures.open_copy, uuid)
        # Look again: the guest may have come back, and this may be its next migration.
        if operation_id is not None and self._driver.read_record(uuid) is None:
            self._control.call(departures.report, uuid, operation_id)
