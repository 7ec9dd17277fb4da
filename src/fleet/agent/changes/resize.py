"""Resizing a guest on its node.

The request has charged the larger of the old and the new size. However the operation ends, the worker reads the sizes
from the domain and lowers the charge to them. While the hypervisor does not answer, the larger charge stays.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from fleet.agent.boot import hardware
from fleet.agent.changes import update
from fleet.agent.engine.attempt import OperationAttempt
from fleet.hypervisor.contract import Hypervisor
from fleet.model.disks import Disk, with_root
from fleet.model.domains.domain import StopCause
from fleet.model.domains.driver_errors import HypervisorError, refused
from fleet.model.instances.sizes import GuestSizes
from fleet.model.operations.operation import WorkResult
from fleet.model.operations.operation_params import ResizeParams
from fleet.model.operations.progress import ProgressReport
from fleet.services.base.calls import ControlPlane
from fleet.services.operations.boot.hardware import BootSpec
from fleet.services.operations.changes import resize
from fleet.services.operations.changes.resize import ResizeJob
from fleet.telemetry import get_logger, logged_errors

TRIES_MAX: Final = 4

_log = get_logger(__name__)


class Followed(NamedTuple):
    """Sizes that the ledger has accepted for one version of an instance."""

    as_of_us: int
    sizes: GuestSizes


def run(attempt: OperationAttempt) -> WorkResult:
    job = attempt.begin(resize.begin)
    if isinstance(job, WorkResult):
        return job
    # A rebuild of the ledger takes these from the domain.
    if ResizeParams.of(attempt.leased.params).custom_resources is not None or attempt.leased.refits:
        update.write_record(attempt.control, attempt.worker.hypervisor_of, attempt.instance_uuid)
    try:
        problem = job.problem or _change_domain(attempt, job)
        for _ in range(TRIES_MAX):
            as_of_us = attempt.call(resize.version)
            attempt.renew_lease()  # proves that the version was read before any later resize
            sizes = attempt.driver.sizes(attempt.instance_uuid)
            result = attempt.settle(resize.done, as_of_us, sizes, problem)
            if result is not None:
                return result
    except HypervisorError as error:
        if error.transient:
            return attempt.retry(error.detail)
        return attempt.call(resize.failed, error.detail)
    return attempt.retry("the instance keeps changing")


def _change_domain(attempt: OperationAttempt, job: ResizeJob) -> str | None:
    """Return the error if the resize has failed for good."""
    driver = attempt.driver
    uuid = attempt.instance_uuid
    size = ResizeParams.of(attempt.leased.params).size
    attempt.progress(ProgressReport("resizing"))
    attempt.fault("worker_before_hypervisor_resize")
    attempt.renew_lease()
    try:
        if job.running:
            keep_restart(attempt, job.boot_spec, with_root(size.disk_gb))
            attempt.worker.free_slot()  # the guest may be slow to give up vCPUs and memory
        elif job.boot_spec is not None:
            driver.assign(job.boot_spec.spec)
        driver.resize(uuid, size, attempt.cancelled)
    except HypervisorError as error:
        if error.transient and attempt.may_retry:
            raise
        return error.detail
    attempt.fault("worker_after_hypervisor_resize")
    return None


def keep_restart(attempt: OperationAttempt, boot_spec: BootSpec | None, wanted: Sequence[Disk]) -> None:
    """Growing the disk of a stopped guest erases why it stopped, so the guest watcher would not restart it."""
    domain = attempt.domain()
    if domain is None:
        return
    sizes_gb = {disk.name: disk.size_gb for disk in domain.disks}
    grows = any(disk.size_gb > sizes_gb.get(disk.name, disk.size_gb) for disk in wanted)
    if domain.stopped_by == StopCause.HOST:
        hardware.renew_networks(attempt)
        hardware.start(attempt, boot_spec)
    elif domain.stopped_by == StopCause.CRASHED and domain.restarts and grows:
        # Starting it here would bypass the delay and the limit of its restarts.
        raise refused("the guest has just crashed; resize it again after its restart")


def follow_domain(
    control: ControlPlane, driver: Hypervisor, uuid: str, node_id: int, during: str = "", *, has_grown: bool = False
) -> Followed | None:
    """Update the charge of a guest that has a pending resize or has grown. After None, the watcher repeats it."""
    with logged_errors(_log, "resize.not_followed", instance_id=uuid):
        for _ in range(TRIES_MAX):
            as_of_us = control.call(resize.version_to_follow, node_id, uuid, during, has_grown=has_grown)
            if as_of_us is None:
                return None
            sizes = driver.sizes(uuid)
            if control.call(resize.follow, node_id, uuid, during, as_of_us, sizes):
                return Followed(as_of_us, sizes)
    return None
