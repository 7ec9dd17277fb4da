"""Making a guest anew whose domain is gone, from the disks that have survived and a snapshot for the others.

The node looks for the disks itself: before the download, and again just before the restored disks get their names.
`services/operations/snapshots/revive.py` has the table of the steps.
"""

from collections.abc import Collection
from functools import partial

from fleet.agent.boot import cdroms
from fleet.agent.changes import resize, update
from fleet.agent.engine import safeguard
from fleet.agent.engine.attempt import OperationAttempt
from fleet.agent.snapshots import restore
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError, raise_if_cancelled, refused
from fleet.model.operations.operation import CREATING_STEP, REPLACING_STEP, WorkResult
from fleet.model.operations.operation_params import RevivalParams
from fleet.services.operations.engine import disk_waits, held_operation
from fleet.services.operations.engine.definition import Definition
from fleet.services.operations.snapshots import revive
from fleet.telemetry import get_logger, logged_errors

_log = get_logger(__name__)


def run(attempt: OperationAttempt) -> WorkResult:
    job = attempt.begin(revive.begin, needs_storage=False)
    if isinstance(job, WorkResult):
        return job
    if job.interruption:
        if attempt.leased.step == CREATING_STEP and _has_finished_domain(attempt):
            return _report(attempt)
        return attempt.call(revive.failed, job.interruption)
    attempt.require_storage()
    try:
        spec = job.definition.require()
        if attempt.domain() is None:
            spec = cdroms.fetch_or_eject(attempt, spec)
            _prepare_disks(attempt, spec, job.definition)
        elif attempt.leased.step != CREATING_STEP:
            raise refused("the node has the guest's domain again")
        attempt.fault("worker_before_hypervisor_revive")
        attempt.driver.create(spec, attempt.progress)
    except HypervisorError as error:
        if error.fault is Fault.DISK_LOCKED and (waits := attempt.call(disk_waits.wait_for_lock, error.detail)):
            return waits
        if (error.transient or error.fault is Fault.TIMED_OUT) and attempt.may_retry:
            return attempt.retry(error.detail)
        with logged_errors(_log, "snapshot.copy_left", instance_id=attempt.instance_uuid, node=attempt.leased.node):
            attempt.driver.discard_copy(attempt.instance_uuid)
        return attempt.call(revive.failed, error.detail)
    attempt.fault("worker_after_hypervisor_revive")
    return _report(attempt)


def _prepare_disks(attempt: OperationAttempt, spec: DomainSpec, definition: Definition) -> None:
    params = RevivalParams.of(attempt.leased.params)
    restored = set(params.only_disks or ())
    safeguard.require_no_other_domain(attempt, spec.pools)
    present = set(attempt.driver.surviving_disks(spec.uuid, spec.disks))
    vanished = set(spec.reused_disks) - restored - present
    if vanished:
        raise refused(f"the node no longer has the disk {min(vanished)}")
    attempt.fetch_image(spec)
    is_installed = attempt.leased.step in {REPLACING_STEP, CREATING_STEP} and restored <= present
    if restored and not is_installed:
        _require_absent(restored, present)
        restore.install_for_create(attempt, spec, definition, partial(_before_swap, attempt, spec, restored))
        safeguard.require_no_other_domain(attempt, spec.pools)  # the download may have taken hours
    # The driver removes what a failed create has in a pool without known data.
    safeguard.keep_unlisted(attempt, spec.pools, [disk.name for disk in spec.disks])
    raise_if_cancelled(attempt.is_interrupted)
    attempt.call(held_operation.mark_creating, attempt.lease_seconds)


def _before_swap(attempt: OperationAttempt, spec: DomainSpec, restored: Collection[str]) -> None:
    _require_absent(restored, attempt.driver.surviving_disks(spec.uuid, spec.disks))
    attempt.call(revive.installing, attempt.lease_seconds)
    attempt.fault("worker_after_revive_mark")


def _require_absent(restored: Collection[str], present: Collection[str]) -> None:
    found = set(restored).intersection(present)
    if found:
        raise refused(f"the disk {min(found)} has appeared on the node, and stays as it is")


def _has_finished_domain(attempt: OperationAttempt) -> bool:
    with logged_errors(_log, "domain.unproven", instance_id=attempt.instance_uuid, node=attempt.leased.node):
        domain = attempt.domain()
        return domain is not None and not domain.is_unfinished
    return False


def _report(attempt: OperationAttempt) -> WorkResult:
    uuid = attempt.instance_uuid
    result = attempt.settle(revive.done, attempt.guest())
    resize.follow_domain(attempt.control, attempt.driver, uuid, attempt.leased.node_id)
    update.write_record(attempt.control, attempt.worker.hypervisor_of, uuid)
    return result
