"""Starting a guest on the hardware of its charge (`services/operations/boot/hardware.py`)."""

from collections.abc import Callable
from functools import partial
from typing import Final

from fleet.agent.boot import cdroms, tpm
from fleet.agent.changes import update
from fleet.agent.engine.attempt import OperationAttempt
from fleet.hypervisor.libvirt.hardware import passthrough
from fleet.model.domains.driver_errors import Fault, HypervisorError, raise_if_cancelled, refused
from fleet.model.operations.progress import ProgressReport
from fleet.services.operations.boot import boot_settings, hardware
from fleet.services.operations.boot.hardware import BootSpec
from fleet.telemetry import get_logger, logged_errors

ASK_AGAIN_SECONDS: Final = 2.0
QUESTIONS_MAX: Final = 40  # they outlast the minute between two samples

_log = get_logger(__name__)


def start(attempt: OperationAttempt, boot_spec: BootSpec | None) -> None:
    """Start or restore the guest's own system."""
    boot(attempt, boot_spec, partial(attempt.driver.start, attempt.instance_uuid, attempt.start_progress))


def start_from_cdrom(attempt: OperationAttempt, boot_spec: BootSpec | None) -> None:
    if boot_spec is not None:
        cdroms.fetch(attempt, boot_spec.spec.cdrom_in(1))
    boot(attempt, boot_spec, partial(attempt.driver.start_from_cdrom, attempt.instance_uuid, attempt.start_progress))


def boot(attempt: OperationAttempt, boot_spec: BootSpec | None, power_on: Callable[[], None]) -> None:
    """The guest gets other cores and pages if the host has lost its own."""
    try:
        _prepare(attempt, boot_spec)
        attempt.fault("worker_after_hypervisor_prepare_boot")
        power_on()
    except HypervisorError as error:
        if error.fault is not Fault.HARDWARE_CHANGED or boot_spec is None or _has_process(attempt):
            raise
        replacement = _await_replacement(attempt, error.detail)
        if replacement is None:
            raise
        _prepare(attempt, replacement)
        power_on()
    if boot_spec is not None and boot_spec.spec.variables_reset:  # this ends the request for that reset
        update.write_record(attempt.control, attempt.worker.hypervisor_of, attempt.instance_uuid)


def renew_networks(attempt: OperationAttempt) -> None:
    """Prepare a boot that the control plane has not foreseen. Old settings are better than a guest that stays off."""
    uuid = attempt.instance_uuid
    with logged_errors(_log, "guest.networks_not_renewed", instance_id=uuid):
        record = attempt.call(boot_settings.renewed_record)
        update.apply_networks(attempt.control, attempt.driver, uuid, record)
    attempt.renew_lease()  # its loss may be the error that was only logged


def _prepare(attempt: OperationAttempt, boot_spec: BootSpec | None) -> None:
    if boot_spec is not None:
        if boot_spec.problem is not None:
            fault = Fault.HARDWARE_CHANGED if boot_spec.is_replaceable else Fault.REFUSED
            raise HypervisorError(fault, boot_spec.problem)
        obstacle = passthrough.first_obstacle(boot_spec.spec)
        if obstacle and not _has_process(attempt):  # libvirt would wait for a card that the host uses
            raise refused(f"{boot_spec.spec.name} cannot start: {obstacle}")
        attempt.driver.assign(boot_spec.spec)
        attempt.driver.put_virtual_hardware(cdroms.fetch_or_eject(attempt, boot_spec.spec))
        tpm.provide(attempt, boot_spec.spec)
        update.apply_networks(attempt.control, attempt.driver, attempt.instance_uuid, boot_spec.spec.record)


def _has_process(attempt: OperationAttempt) -> bool:
    domain = attempt.domain()
    return domain is not None and domain.state.holds_capacity


def _await_replacement(attempt: OperationAttempt, error: str) -> BootSpec | None:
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
