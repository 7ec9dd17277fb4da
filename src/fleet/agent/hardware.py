"""Starting a guest on the hardware of its charge (`services/operations/boot/hardware.py`)."""

from collections.abc import Callable
from functools import partial
from typing import Final

from fleet.agent import cdroms, tpm, update
from fleet.agent.attempt import OperationAttempt
from fleet.hypervisor.libvirt.hardware import passthrough
from fleet.model.driver_errors import Fault, HypervisorError, raise_if_cancelled, refused
from fleet.model.progress import ProgressReport
from fleet.services.operations.boot import boot_settings, hardware
from fleet.services.operations.boot.hardware import Equipment
from fleet.telemetry import get_logger, logged_errors

ASK_AGAIN_SECONDS: Final = 2.0
QUESTIONS_MAX: Final = 40  # they outlast the minute between two samples

_log = get_logger(__name__)


def start(attempt: OperationAttempt, equipment: Equipment | None) -> None:
    """Start or restore the guest's own system."""
    boot(attempt, equipment, partial(attempt.driver.start, attempt.instance_uuid, attempt.start_progress))


def start_from_cdrom(attempt: OperationAttempt, equipment: Equipment | None) -> None:
    if equipment is not None:
        cdroms.fetch(attempt, equipment.spec.cdrom_in(1))
    boot(attempt, equipment, partial(attempt.driver.start_from_cdrom, attempt.instance_uuid, attempt.start_progress))


def boot(attempt: OperationAttempt, equipment: Equipment | None, power_on: Callable[[], None]) -> None:
    """The guest gets other cores and pages if the host has lost its own."""
    try:
        _equip(attempt, equipment)
        attempt.fault("worker_after_hypervisor_equip")
        power_on()
    except HypervisorError as error:
        if error.fault is not Fault.HARDWARE_CHANGED or equipment is None or _has_process(attempt):
            raise
        replacement = _await_replacement(attempt, error.detail)
        if replacement is None:
            raise
        _equip(attempt, replacement)
        power_on()
    if equipment is not None and equipment.spec.variables_reset:  # this ends the request for that reset
        update.write_record(attempt.control, attempt.worker.hypervisor_of, attempt.instance_uuid)


def renew_networks(attempt: OperationAttempt) -> None:
    """Prepare a boot that the control plane has not foreseen. Old settings are better than a guest that stays off."""
    uuid = attempt.instance_uuid
    with logged_errors(_log, "guest.networks_not_renewed", instance_id=uuid):
        record = attempt.call(boot_settings.renewed_record)
        update.apply_networks(attempt.control, attempt.driver, uuid, record)
    attempt.renew_lease()  # its loss may be the error that was only logged


def _equip(attempt: OperationAttempt, equipment: Equipment | None) -> None:
    if equipment is not None:
        if equipment.problem is not None:
            fault = Fault.HARDWARE_CHANGED if equipment.is_replaceable else Fault.REFUSED
            raise HypervisorError(fault, equipment.problem)
        obstacle = passthrough.first_obstacle(equipment.spec)
        if obstacle and not _has_process(attempt):  # libvirt would wait for a card that the host uses
            raise refused(f"{equipment.spec.name} cannot start: {obstacle}")
        attempt.driver.assign(equipment.spec)
        attempt.driver.put_virtual_hardware(cdroms.fetch_or_eject(attempt, equipment.spec))
        tpm.provide(attempt, equipment.spec)
        update.apply_networks(attempt.control, attempt.driver, attempt.instance_uuid, equipment.spec.record)


def _has_process(attempt: OperationAttempt) -> bool:
    domain = attempt.domain()
    return domain is not None and domain.state.holds_capacity


def _await_replacement(attempt: OperationAttempt, error: str) -> Equipment | None:
    """None: the node has sent no sample in time."""
    worker = attempt.worker
    failed_at = worker.monotonic()
    for _ in range(QUESTIONS_MAX):
        replacement = attempt.call(hardware.choose_anew, error, worker.monotonic() - failed_at)
        if replacement is not None:
            return replacement
        worker.free_slot()
        attempt.progress(ProgressReport("waiting for a new sample of its node"))
        raise_if_cancelled(attempt.cancelled)
        worker.sleep(ASK_AGAIN_SECONDS)
    return None
