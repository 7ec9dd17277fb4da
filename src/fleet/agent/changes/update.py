"""Copying an instance's name, request and protection from the ledger to its domain, for a rebuild of the ledger.
The driver also applies the request's rate limits, networks and filters.

This is no operation. The domain shows the revision that it has, and the worker writes again whenever that differs:

| when                               | who notices                                                   |
|------------------------------------|---------------------------------------------------------------|
| after an update                    | a wake-up that names the instance                             |
| after a move, a fork or a restore  | its last step                                                 |
| after a lost or failed write       | the guest watcher; the comparison, if a worker has many nodes |

After a restore of the database, the domain can have the newer record. The ledger then takes it.
"""

from collections.abc import Callable, Iterable
from typing import Final

from fleet.hypervisor.contract import Hypervisor
from fleet.model.domains.domain import Domain, DomainRecord
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.domains.newer_record import has_stronger_protection, is_later
from fleet.model.guest import Guest
from fleet.services.base.calls import ControlPlane
from fleet.services.operations.node import guests
from fleet.telemetry import get_logger, logged_errors

WRITES_MAX: Final = 5

_log = get_logger(__name__)


def write_record(control: ControlPlane, drivers: Callable[[str], Hypervisor], uuid: str) -> bool:
    """Do nothing unless the uuid names a guest of this worker. False: the hypervisor is busy."""
    with logged_errors(_log, "record.not_written", "record.broke", instance_id=uuid):
        written = None
        offered = None
        # The ledger is read again after each write, which may have overwritten a newer one of another thread.
        for _ in range(WRITES_MAX):
            wanted = control.call(guests.record, uuid)
            if wanted is None or wanted == written:
                break
            try:
                driver = drivers(wanted.node)
                present = driver.read_record(uuid)
                if present is not None and present != offered and _may_be_newer(present, wanted.record):
                    if not control.call(guests.offer_record, uuid, present):
                        break
                    offered = present
                    continue
                apply_networks(control, driver, uuid, wanted.record)  # first: the old revision causes a repeat
                driver.write_record(uuid, wanted.record)
                reset_id = wanted.record.request.get("variables_reset")
                if reset_id and driver.has_reset_variables(uuid, reset_id):
                    control.call(guests.confirm_reset, uuid, reset_id)
            except HypervisorError as error:
                if error.fault is Fault.TIMED_OUT:
                    return False
                raise
            written = wanted
    return True


def apply_networks(control: ControlPlane, driver: Hypervisor, uuid: str, record: DomainRecord) -> None:
    """`ledger/networks/interface_changes.py` has the steps."""
    if record.request.get("interfaces") and driver.change_networks(uuid, record):
        control.call(guests.confirm_networks, uuid, record.revision)


def _may_be_newer(present: DomainRecord, wanted: DomainRecord) -> bool:
    loses_protection = has_stronger_protection(present, protected=wanted.protected, protected_by=wanted.protected_by)
    return is_later(present, wanted.revision or 0) or loses_protection


def write_outdated(
    control: ControlPlane, driver: Hypervisor, known: Iterable[Guest], domains: Iterable[Domain]
) -> None:
    revisions = {domain.uuid: domain.revision for domain in domains if domain.owned}
    for guest in known:
        is_outdated = guest.uuid in revisions and guest.revision != revisions[guest.uuid]
        if is_outdated and not write_record(control, lambda _node: driver, guest.uuid):
            _log.info("record.postponed", instance_id=guest.uuid)
            return  # each further guest could wait as long
