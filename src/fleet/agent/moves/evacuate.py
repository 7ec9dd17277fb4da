"""Bringing a lost instance up on another node.

The instance stays lost and charged on both nodes until its new domain exists. The move is aborted only if that domain
is known to be absent, because the old node may start the guest again afterwards.

Shared storage keeps the dead host's locks until its lease ends. The start is repeated until QEMU gets them.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from fleet.agent.boot import cdroms
from fleet.agent.changes import resize, update
from fleet.agent.deletion import clean
from fleet.agent.engine import safeguard
from fleet.agent.engine.attempt import OperationAttempt
from fleet.agent.snapshots import restore
from fleet.model.disks import Disk
from fleet.model.domains.domain import DomainState
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError, StorageOffline
from fleet.model.operations.operation import CREATING_STEP, EvacuationMethod, WorkResult
from fleet.model.operations.operation_params import EvacuationParams
from fleet.model.storage.leftovers import AsideReason
from fleet.services.operations.engine import disk_waits, held_operation
from fleet.services.operations.moves import evacuate
from fleet.services.operations.moves.evacuate import EvacuationJob


def run(attempt: OperationAttempt) -> WorkResult:
    leased = attempt.leased
    job = attempt.begin(evacuate.begin, needs_storage=False)
    if isinstance(job, WorkResult):
        return job
    has_begun = leased.step == CREATING_STEP
    if job.interruption and (not has_begun or attempt.domain_exists() is False):
        return _abort(attempt, job, job.interruption, has_begun=has_begun)
    try:
        attempt.require_storage()
    except StorageOffline:
        # While it is lost, its guest would hang here. Once it has arrived, it can leave this node like any other.
        if has_begun and _has_only_report_left(attempt, job):
            return _report(attempt, {})
        if has_begun and _has_changed_nothing(attempt, job):
            # At the earlier step, the task can take the move back and choose a node that has the storage.
            attempt.call(evacuate.mark_receiving, attempt.lease_seconds)
        raise
    kept_paths: Mapping[str, str] = {}
    try:
        spec = job.definition.require()
        if job.displacement or job.definition.snapshot:
            safeguard.require_safe(attempt)
        if not has_begun:
            safeguard.require_lost(attempt)
            _prepare(attempt, job, spec)
            attempt.call(held_operation.mark_creating, attempt.lease_seconds)
            has_begun = True
        if job.displacement:
            kept_paths = attempt.driver.set_aside_disks(spec.uuid, job.displacement.set_aside, job.displacement.suffix)
        restore.install_for_create(attempt, spec, job.definition)
        spec = cdroms.fetch_or_eject(attempt, spec)
        attempt.fault("worker_before_hypervisor_evacuate")
        attempt.driver.create(spec, attempt.progress)
    except HypervisorError as error:
        is_unknown = has_begun and (error.fault is Fault.TIMED_OUT or attempt.domain_exists() is not False)
        if error.fault is Fault.DISK_LOCKED and (waits := attempt.call(disk_waits.wait_for_lock, error.detail)):
            return waits
        if is_unknown or (error.transient and attempt.may_retry):
            return attempt.retry(error.detail)
        return _abort(attempt, job, error.detail, has_begun=has_begun)
    attempt.fault("worker_after_hypervisor_evacuate")
    return _report(attempt, kept_paths)


def _has_only_report_left(attempt: OperationAttempt, job: EvacuationJob) -> bool:
    """Whether an earlier attempt has made the domain, on disks that stay as they are."""
    spec = job.definition.spec
    if spec is None or spec.unconfirmed_disks or job.displacement:
        return False
    with suppress(HypervisorError):
        domain = attempt.domain()
        return domain is not None and domain.state in {DomainState.RUNNING, DomainState.SHUT_OFF}
    return False


def _has_changed_nothing(attempt: OperationAttempt, job: EvacuationJob) -> bool:
    """Whether the earlier attempts have neither replaced a disk nor left a domain."""
    is_restart = EvacuationParams.of(attempt.leased.params).method == EvacuationMethod.RESTART
    return is_restart and not job.displacement and attempt.domain_exists() is False


def _report(attempt: OperationAttempt, kept_paths: Mapping[str, str]) -> WorkResult:
    uuid = attempt.instance_uuid
    result = attempt.settle(evacuate.done, attempt.guest(), kept_paths)
    resize.follow_domain(attempt.control, attempt.driver, uuid, attempt.leased.node_id)
    update.write_record(attempt.control, attempt.worker.hypervisor_of, uuid)
    return result


def _prepare(attempt: OperationAttempt, job: EvacuationJob, spec: DomainSpec) -> None:
    attempt.fetch_image(spec)
    for displacement in job.abandoned:
        clean.put_back(attempt, displacement)
    if EvacuationParams.of(attempt.leased.params).method == EvacuationMethod.CREATE:
        if job.shared_pools.issuperset(spec.pools):
            return
        # An unfinished create may or may not have left its disks.
        spec = replace(spec, unconfirmed_disks=tuple(disk.name for disk in spec.disks))
    if attempt.domain() is None:  # otherwise `receive` refuses, and the domain must outlast this evacuation
        attempt.call(evacuate.mark_receiving, attempt.lease_seconds)
    attempt.driver.receive(spec, attempt.progress, shared_pools=job.shared_pools)
    if job.displacement and job.displacement.added:
        _keep_namesakes(attempt, job.displacement.added)


def _keep_namesakes(attempt: OperationAttempt, added: Sequence[Disk]) -> None:
    """A restored ledger can lack a disk whose file lies where a disk of the snapshot is to be added."""
    uuid = attempt.instance_uuid
    places = {(disk.pool, disk.name) for disk in added}
    stored = attempt.driver.stored_data_disks(uuid, {disk.pool for disk in added})
    namesakes = [disk for disk in stored if (disk.pool, disk.name) in places]
    if namesakes:
        attempt.renew_lease()  # without it, the files may be those of a later attempt
        attempt.driver.set_aside_disks(uuid, namesakes, AsideReason.UNLISTED.suffix(attempt.leased.uuid))


def _abort(attempt: OperationAttempt, job: EvacuationJob, why: str, *, has_begun: bool) -> WorkResult:
    if has_begun and job.displacement:
        with suppress(HypervisorError, StorageOffline):  # the next node that uses the disks tries again
            clean.put_back(attempt, job.displacement, may_have_run=False)
    return attempt.call(evacuate.abort, why)
