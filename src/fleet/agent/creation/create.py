"""Creating a guest.

A create with an unknown outcome keeps its charge and its node until that node proves whether the domain exists.

An installer writes to a blank disk from the guest's first start, even if the worker dies before its report. So such a
create is marked only just before that start, and after the mark, no later attempt leaves the node or removes a disk.
"""

from dataclasses import replace

from fleet.agent.boot import cdroms
from fleet.agent.creation.preflight import preflight
from fleet.agent.engine import safeguard
from fleet.agent.engine.attempt import OperationAttempt
from fleet.agent.snapshots import restore
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.errors import OperationLeaseLost
from fleet.model.operations.operation import CREATING_STEP, WorkResult
from fleet.model.virtual_hardware import begins_blank
from fleet.services.operations.creation import create
from fleet.services.operations.creation.preflight import must_stay
from fleet.services.operations.deletion import clean
from fleet.services.operations.engine import held_operation
from fleet.storage.listings import shared_listings
from fleet.telemetry import get_logger, logged_errors

_log = get_logger(__name__)


def run(attempt: OperationAttempt) -> WorkResult:
    leased = attempt.leased
    job = attempt.begin(create.begin, needs_storage=False)
    if isinstance(job, WorkResult):
        return job
    if leased.attempts > leased.attempts_max:
        return _give_up(attempt, f"{leased.attempts_max} attempts ended without an answer")
    spec = job.definition.spec
    if spec is None:
        return _give_up(attempt, job.definition.problem)
    is_blank = begins_blank(spec.request)
    may_hold_data = is_blank and leased.step.startswith(CREATING_STEP)
    if may_hold_data:
        disk_names = tuple(disk.name for disk in spec.disks)
        spec = replace(spec, reused_disks=disk_names, unconfirmed_disks=disk_names)
    if job.is_marked:
        attempt.worker.remote_fault("worker_after_preflight")
    else:
        unfit = None if must_stay(leased, job) else preflight(attempt, job)
        attempt.fault("worker_after_preflight")
        if unfit and attempt.call(create.decline, unfit.reason, unfit.figures):
            attempt.worker.remote_fault("worker_after_redirect")
            return WorkResult.REDIRECTED
        if not is_blank:
            attempt.call(held_operation.mark_creating, attempt.lease_seconds)
    attempt.require_storage()
    attempt.fault("worker_before_hypervisor_create")
    try:
        with shared_listings():
            _require_unused(attempt, spec)
            attempt.fetch_image(spec)
            cdroms.fetch(attempt, *spec.cdroms)
            restore.install_for_create(attempt, spec, job.definition)
            if is_blank:
                attempt.call(held_operation.mark_creating, attempt.lease_seconds)
            attempt.driver.create(spec, attempt.start_progress)
    except HypervisorError as error:
        return _after_error(attempt, spec, error, may_move=not job.pinned and not may_hold_data)
    attempt.fault("worker_after_hypervisor_create")
    try:
        return attempt.settle(create.done, attempt.guest())
    except OperationLeaseLost:
        # Remove the domain if the instance was redirected or given up in the meantime.
        with logged_errors(_log, "domain.left_over", instance_id=spec.uuid, node=leased.node):
            leftover = attempt.control.call(clean.leftover, leased.node_id, spec.uuid)
            if leftover:
                unused = leftover.unused(spec.pools)
                markers = attempt.driver.foreign_markers(spec.uuid, unused)
                attempt.driver.delete(spec.uuid, pools=[pool for pool in unused if not markers.get(pool)])
        raise


def _after_error(attempt: OperationAttempt, spec: DomainSpec, error: HypervisorError, *, may_move: bool) -> WorkResult:
    if error.fault is Fault.CANCELLED:
        return _give_up(attempt, error.detail)
    lacks_hardware = error.fault in {Fault.HARDWARE_CHANGED, Fault.DEVICE_MISSING}  # other guests can still come
    if not error.by_request and not lacks_hardware:
        attempt.call(create.count_failure, error.detail)
    # After a timeout, the domain may still appear although the node does not list it yet.
    may_leave = may_move and error.fault is not Fault.TIMED_OUT and attempt.domain_exists() is False
    if may_leave and spec.own_disk:
        # A bad snapshot is bad on every node.
        may_leave = (lacks_hardware or not error.by_request) and _remove_disks(attempt, spec)
    if may_leave and attempt.call(create.decline, f"hypervisor_{error.fault}"):
        attempt.worker.remote_fault("worker_after_redirect")
        return WorkResult.REDIRECTED
    if error.transient and attempt.may_retry:
        return attempt.retry(error.detail)
    return _give_up(attempt, error.detail)


def _require_unused(attempt: OperationAttempt, spec: DomainSpec) -> None:
    """A restored ledger can repeat the create of a guest that has moved since."""
    markers = attempt.driver.foreign_markers(spec.uuid, spec.pools)
    if (markers or attempt.leased.is_late_create) and attempt.driver.read_record(spec.uuid) is None:
        safeguard.require_sole_user(attempt, spec.pools, has_domain=False)


def _remove_disks(attempt: OperationAttempt, spec: DomainSpec) -> bool:
    """Remove the disks that an attempt has made from a snapshot, for a domain that does not exist."""
    attempt.renew_lease()
    with logged_errors(_log, "disk.left_over", instance_id=attempt.instance_uuid, node=attempt.leased.node):
        _require_unused(attempt, spec)
        attempt.driver.delete(spec.uuid, pools=spec.pools)
        return True
    return False


def _give_up(attempt: OperationAttempt, error: str) -> WorkResult:
    """End a create without another attempt."""
    domain = None
    is_absent = False
    with logged_errors(_log, "domain.unproven", instance_id=attempt.instance_uuid, node=attempt.leased.node):
        domain = attempt.domain()
        is_absent = domain is None
    if domain is not None and not domain.is_unfinished:
        return attempt.settle(create.done, attempt.guest(), after_error=True)
    return attempt.call(create.failed, error, is_absent=is_absent)
