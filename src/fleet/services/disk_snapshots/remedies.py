"""What to do about a damaged snapshot."""

from fleet.ledger.backup import offsite
from fleet.ledger.db.database import Database
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.model.snapshots.disk_snapshot import DiskSnapshot


def offsite_remedy(db: Database, snapshot: DiskSnapshot) -> str | None:
    """Return the admin's step, if a set may have the snapshot. Only the repository knows what its sets hold."""
    state = offsite.state(db)
    if state is None:
        return None
    fetch = f"`fleet ctl offsite fetch {snapshot.uuid}`"
    if (state.copied_at_us or 0) > snapshot.created_at_us:
        return f"run {fetch} to get it back from the off-site copy"
    return f"if `fleet ctl offsite list` shows a set that is newer than the snapshot, run {fetch}"


def after_failed_restore(db: Database, snapshot_uuid: str, *, is_admin: bool) -> str | None:
    """None: no damage is known or suspected, so the same restore may work."""
    snapshot = disk_snapshots.get(db, snapshot_uuid)
    if snapshot is None:
        return "its snapshot has been deleted; `fleet snapshot list` shows the others"
    if not snapshot.spoiled:
        if snapshot.verify_requested_at_us is None:
            return None
        show = f"`fleet snapshot show {snapshot.uuid}`"
        return f"snapshot {snapshot.name} is being verified; wait until {show} has the result"
    steps = []
    good = disk_snapshots.last_good(db, [snapshot.instance_uuid]).get(snapshot.instance_uuid)
    if good is not None:
        steps.append(f"restore the last good one, {good.name} ({good.uuid})")
    fetch = offsite_remedy(db, snapshot) if is_admin else None
    if fetch is not None:
        steps.append(fetch)
    elif is_admin:
        steps.append(f"put back the files that `fleet snapshot show {snapshot.uuid}` names, and verify it")
    else:
        steps.append("ask the admin for a copy of its files")
    return f"snapshot {snapshot.name} is damaged; {', or '.join(steps)}"
