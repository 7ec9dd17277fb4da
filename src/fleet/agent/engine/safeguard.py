"""What a worker checks before it removes or replaces a disk. The ledger may have been restored from a backup.

| witness                      | the worker asks `services/audit/safeguard.py` if               |
|------------------------------|-------------------------------------------------------------------|
| the domain's record          | it has a later revision than the ledger, or is protected          |
| markers in a shared folder   | another node has marked the folder, or this node lacks the domain |
| the domains of other nodes   | a delete finds no domain, a create is late, or it evacuates       |
|                              | a guest starts because its host has booted, or is revived         |
| QEMU's lock, or a watcher    | never: the driver refuses by itself                               |

Ordinary work therefore makes no further call.
"""

from collections.abc import Collection

from fleet.agent.engine.attempt import OperationAttempt
from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains.newer_record import is_later
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import WorkResult
from fleet.model.storage.leftovers import AsideReason
from fleet.services.audit import safeguard


class WorkStopped(Exception):
    """The operation has failed or waits. This passes its handler, whose undoing would remove disks too."""

    def __init__(self, result: WorkResult) -> None:
        super().__init__(result)
        self.result = result


def require_safe(attempt: OperationAttempt) -> None:
    has_domain = require_current(attempt)
    require_sole_user(attempt, (DEFAULT_POOL, *attempt.leased.pools), has_domain=has_domain)


def require_current(attempt: OperationAttempt) -> bool:
    """Stop work that is older than the domain's record. Return whether the node has the domain."""
    leased = attempt.leased
    record = attempt.driver.read_record(attempt.instance_uuid)
    if record is None:
        return False
    # A clean-up seldom finds a domain, and must be sure that the guest is elsewhere.
    if is_later(record, leased.revision) or record.protected or leased.kind is OperationKind.CLEAN:
        domain = attempt.domain()
        if domain is not None:
            _stop_if(attempt.call(safeguard.check_record, domain))
    return True


def require_sole_user(attempt: OperationAttempt, pools: Collection[str], *, has_domain: bool) -> None:
    """Stop work on the guest's folders in these pools if another node has its domain."""
    attempt.require_sole_writer(pools)
    leased = attempt.leased
    markers = attempt.driver.foreign_markers(attempt.instance_uuid, pools)
    # A delete that has overtaken a create expects no domain, and neither does its repeat.
    expects_domain = leased.kind is OperationKind.DELETE and leased.number == 1 and not leased.others
    is_in_doubt = any(markers.values()) if has_domain else bool(markers) or expects_domain or leased.is_late_create
    if is_in_doubt:
        _stop_if(attempt.call(safeguard.check_other_nodes, markers, has_domain=has_domain))


def require_no_other_domain(attempt: OperationAttempt, pools: Collection[str]) -> None:
    """Stop the revival of a guest that another node has."""
    markers = attempt.driver.foreign_markers(attempt.instance_uuid, pools)
    _stop_if(attempt.call(safeguard.check_other_nodes, markers, has_domain=False))


def require_lost(attempt: OperationAttempt) -> None:
    """Stop the evacuation of a guest that runs. No lock shows that if it has moved to local disks."""
    _stop_if(attempt.call(safeguard.check_evacuation))


def require_only_copy(attempt: OperationAttempt) -> None:
    """Stop the start of a guest that has gone to another node while this host was off."""
    _stop_if(attempt.call(safeguard.check_boot))


def keep_unlisted(attempt: OperationAttempt, pools: Collection[str], listed: Collection[str]) -> list[str]:
    """Before a guest's folders go, set aside the data disks that the ledger does not list. Return their paths."""
    uuid = attempt.instance_uuid
    unlisted = [disk for disk in attempt.driver.stored_data_disks(uuid, pools) if disk.name not in listed]
    if not unlisted:
        return []
    attempt.driver.delete(uuid, keep_disks=True)
    attempt.require_writable({disk.pool for disk in unlisted})
    attempt.driver.require_unlocked(uuid, pools)
    paths = attempt.driver.set_aside_disks(uuid, unlisted, AsideReason.UNLISTED.suffix(attempt.leased.uuid))
    return list(paths.values())


def _stop_if(result: WorkResult | None) -> None:
    if result is not None:
        raise WorkStopped(result)
