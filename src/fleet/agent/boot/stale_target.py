"""Giving a returned guest the source of its disk move back. `services/operations/boot/stale_target.py` says when."""

from fleet.agent.boot import cdroms
from fleet.agent.engine.attempt import OperationAttempt
from fleet.services.operations.boot.stale_target import Redefinition


def redefine(attempt: OperationAttempt, job: Redefinition) -> None:
    """The guest is off. This is safe to repeat, and deletes no disk."""
    driver = attempt.driver
    uuid = attempt.instance_uuid
    move = job.move
    attempt.require_storage()
    has_domain = attempt.domain() is not None  # an earlier attempt may have removed it
    if has_domain and driver.settle_disk_move(uuid, move.disk) != move.to_pool:
        return
    if not driver.switch_signs(uuid, move.disk, move.from_pool).has_disk:  # it is set aside, so no node has booted it
        return
    spec = job.definition.require()
    attempt.fetch_image(spec)
    spec = cdroms.fetch_or_eject(attempt, spec)
    attempt.renew_lease()  # without it, another evacuation may have begun
    driver.delete(uuid, keep_disks=True)
    driver.create(spec, attempt.progress)
