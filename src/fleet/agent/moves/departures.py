"""`sf-resources` reports that a migrated guest has left, in case the worker is down.

libvirt completes a migration without the worker. A guest whose disks have no lock then stays paused until its source
reports that the domain has gone (`hypervisor/libvirt/guest/arrival.py`).
"""

from collections.abc import Sequence

from fleet.agent.watches.domain_watch import DomainWatch
from fleet.hypervisor.contract import Hypervisor
from fleet.model.domains.domain import Domain
from fleet.services.base.calls import ControlPlane
from fleet.services.operations.moves import departures
from fleet.telemetry import get_logger, logged_errors

_log = get_logger(__name__)


class DepartureWatch(DomainWatch):
    look_seconds = 5.0

    def __init__(self, control: ControlPlane, driver: Hypervisor) -> None:
        super().__init__(driver)
        self._control = control
        self._present: set[str] = set()
        self._unreported: set[str] = set()

    def _select(self, domains: Sequence[Domain]) -> None:
        # The move of a disk to another pool causes no new selection, so all guests count.
        present = {domain.uuid for domain in domains}
        self._unreported |= self._present - present
        self._present = present

    def _act(self) -> None:
        for uuid in sorted(self._unreported):
            with logged_errors(_log, "departure.not_reported", instance_id=uuid):
                self._report(uuid)
                self._unreported.remove(uuid)

    def _report(self, uuid: str) -> None:
        operation_id = self._control.call(departures.open_copy, uuid)
        # Look again: the guest may have come back, and this may be its next migration.
        if operation_id is not None and self._driver.read_record(uuid) is None:
            self._control.call(departures.report, uuid, operation_id)
