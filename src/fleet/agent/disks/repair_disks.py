"""Making a guest's data disks match the ledger again (`services/operations/disks/repair_disks.py`)."""

from fleet.agent.changes import resize
from fleet.agent.engine import safeguard
from fleet.agent.engine.attempt import OperationAttempt
from fleet.agent.power import sleep
from fleet.model.domains.domain import Domain, DomainState
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.guest import Guest
from fleet.model.operations.operation import WorkResult
from fleet.services.base.calls import ControlPlane
from fleet.services.operations.disks import move_disk, repair_disks


def request_if_needed(control: ControlPlane, guest: Guest, domain: Domain) -> bool:
    """False: the guest has all the disks that it can have."""
    if guest.has_disk_move:
        return control.call(move_disk.request_recovery, guest.node_id, guest.uuid, guest.updated_at_us)
    is_detached = any(disk.name in domain.detached_disks for disk in guest.data_disks)
    can_attach = is_detached and domain.state is DomainState.RUNNING and domain.has_free_port
    if not (can_attach or guest.unconfirmed_disks):
        return False
    control.call(repair_disks.request, guest.node_id, guest.uuid, guest.updated_at_us)
    return True


def run(attempt: OperationAttempt) -> WorkResult:
    uuid = attempt.instance_uuid
    job = attempt.begin(repair_disks.begin)
    if isinstance(job, WorkResult):
        return job
    if job.guest.sleeping:
        return sleep.restore_first(attempt, job.guest.boot_spec, lambda why: attempt.call(repair_disks.failed, why))
    try:
        safeguard.require_safe(attempt)
        if job.guest.running:
            resize.keep_restart(attempt, job.guest.boot_spec, job.unconfirmed)
        domain = attempt.domain()
        made_anew = [disk.name for disk in job.unconfirmed if domain and domain.disk_named(disk.name) is None]
        detached = domain.detached_disks if domain else ()
        for disk in job.unconfirmed:
            attempt.driver.add_disk(uuid, disk)  # keeps a file that exists
            attempt.driver.grow_disk(uuid, disk.name, disk.size_gb)
        without_port = attempt.driver.attach_disks(uuid)
    except HypervisorError as error:
        if error.transient and attempt.may_retry:
            return attempt.retry(error.detail)
        return attempt.call(repair_disks.failed, error.detail)
    attached = [name for name in detached if name not in without_port]
    return attempt.settle(repair_disks.done, made_anew, attached)
