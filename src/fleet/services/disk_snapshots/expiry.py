"""The end of the snapshots that the cluster's policy requires of a deleted guest.

| such a snapshot                                                               | after the policy's longest period |
|-------------------------------------------------------------------------------|-----------------------------------|
| was taken by the policy, and its guest's delete has announced the date        | is deleted                        |
| likewise, but it is the last backup of a guest that was made from it          | waits for that guest's own backup |
| was taken by a tenant's schedule or before the upgrade, or left the rotation  | stays; the tenant may delete it   |
| has no date, as after a rebuild of the ledger                                 | stays; the admin may delete it    |
"""

from contextlib import suppress

from fleet.ledger.db.database import Database
from fleet.ledger.records import instances
from fleet.ledger.records.snapshots import disk_snapshots, required_snapshots, snapshot_policies
from fleet.ledger.records.snapshots.required_snapshots import Dated, Expiry
from fleet.model.access.actor import RECONCILER
from fleet.model.base.timestamps import format_minute
from fleet.model.errors import Conflict
from fleet.model.snapshots.snapshot_policy import CLUSTER
from fleet.services.disk_snapshots import history


def set_date(db: Database, instance_uuid: str) -> Expiry | None:
    """Call this before the guest's delete is queued. None: no snapshot will expire."""
    expires_by_uuid = required_snapshots.of_guest(db, instance_uuid)
    policy = snapshot_policies.get(db, CLUSTER) if expires_by_uuid else None
    if policy is None:
        return None
    at_us = required_snapshots.set_date(db, list(expires_by_uuid), policy.longest_period_seconds)
    expiring = [uuid for uuid, expires in expires_by_uuid.items() if expires]
    return Expiry(len(expiring), at_us) if expiring else None


def announcement(expiry: Expiry) -> str:
    subject = "its snapshot" if expiry.snapshots == 1 else f"its {expiry.snapshots} snapshots"
    return f"{subject} from the cluster's policy will expire on {format_minute(expiry.at_us)}"


def advance(db: Database) -> None:
    """`catalogue.tidy` then frees the files, unless a chain or an off-site copy holds them."""
    dated = required_snapshots.dated(db)
    required_snapshots.withdraw_dates(db, [one.uuid for one in dated if one.guest_lives])
    of_deleted = [one for one in dated if not one.guest_lives]
    required_snapshots.count_down(db, [one.uuid for one in of_deleted if not one.is_over])
    over = [one for one in of_deleted if one.is_over]
    required_snapshots.release(db, [one.uuid for one in over if not one.expires])
    for one in over:
        snapshot = disk_snapshots.get(db, one.uuid) if one.expires else None
        if snapshot is not None and not _is_last_backup_of_heir(db, one):
            with suppress(Conflict):  # a disk is being made from it, or its date is withdrawn
                disk_snapshots.delete(db, snapshot, reason=disk_snapshots.EXPIRY, by=RECONCILER)


def _is_last_backup_of_heir(db: Database, dated: Dated) -> bool:
    for uuid in required_snapshots.heirs(db, dated):
        heir = instances.get(db, uuid)
        ancestor = history.newest_ancestor(db, heir) if heir else None
        if ancestor is not None and ancestor.snapshot.uuid == dated.uuid:
            return True
    return False
