"""Brings the ledger to this release's format, with a backup that a rollback can load (docs/adr/0080).

| a run finds                                                     | it                                           |
|-----------------------------------------------------------------|----------------------------------------------|
| no record, or that of another or an undone upgrade              | takes a backup                               |
| the record of an interrupted migration, or of this upgrade      | keeps its backup                             |
| ... but daemons of the earlier release have written since       | takes a new backup; the former file stays    |
| the record of an interrupted rollback                           | refuses, because tables may be missing       |
"""

from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from fleet.ledger.backup import history, loading
from fleet.ledger.checks import address_list
from fleet.ledger.checks.address_list import Duplicate
from fleet.ledger.db import migrate
from fleet.ledger.db.database import Database
from fleet.ledger.upgrades import activity, changes, record
from fleet.ledger.upgrades.record import Upgrade, UpgradeState
from fleet.model.errors import Conflict
from fleet.release import RELEASE
from fleet.services.audit import memory_ratio, upgrade_archives
from fleet.services.audit.upgrade_archives import ControlHost


class Migration(NamedTuple):
    upgrade: Upgrade | None  # None: it has no backup
    duplicates: list[Duplicate]


def last_upgrade(db: Database) -> Upgrade | None:
    """Return the record, unless the ledger has gone another way since."""
    upgrade = record.get(db)
    if upgrade is None or upgrade.state is UpgradeState.LOADED:
        return upgrade
    present_format = migrate.current(db)
    if upgrade.state is UpgradeState.LOADING:
        # A load drops the table with the format first. New daemons may have run since, so the verdict is void.
        has_begun = present_format != upgrade.to_format or upgrade.to_format in {None, upgrade.from_format}
        return upgrade if has_begun else replace(upgrade, state=UpgradeState.MIGRATED, verdict=None)
    if present_format is None or present_format < upgrade.from_format:
        return None
    if upgrade.to_format not in {None, present_format}:
        return None
    if activity.admits_release_of(db, upgrade.from_format, present_format):
        is_outdated = upgrade.has_unlisted_writes or activity.read(db) != latest_activity(upgrade)
        return None if is_outdated else upgrade
    return upgrade


def latest_activity(upgrade: Upgrade) -> dict[str, int]:
    return dict(upgrade.activity_at_end or upgrade.activity_at_backup)


def back_up(
    db: Database, folder: Path, host: ControlHost, *, from_version: str | None, now: datetime
) -> Upgrade | None:
    """Record the upgrade with its backup, unless that is done. None: there is nothing to upgrade. `now` is in UTC."""
    with migrate.migration_lock(db) as require_lock:
        upgrade = last_upgrade(db)
        _require_whole(upgrade)
        present_format = migrate.current(db)
        if present_format is None or present_format > migrate.head() or history.ledger_id(db) is None:
            return None
        if upgrade is not None and _can_continue(db, upgrade, present_format, host):
            return upgrade
        before = activity.read(db)
        require_stopped(db)
        name = f"upgrade-from-{present_format}-{host.name}"
        path, manifest = upgrade_archives.write(db, folder / name, present_format, host, now, has_record=False)
        require_lock()
        if activity.read(db) != before:
            path.unlink()
            raise Conflict("the ledger has changed during its backup; stop all daemons, and run the command again")
        upgrade = Upgrade(
            state=UpgradeState.MIGRATING,
            archive=str(path),
            host=host.name,
            taken_at=manifest.taken_at,
            from_format=present_format,
            from_version=from_version,
            looked_loaded=loading.looks_loaded(db),
            activity_at_backup=before,
        )
        record.create_table(db)
        record.store(db, upgrade)
    return upgrade


def _can_continue(db: Database, upgrade: Upgrade, present_format: str, host: ControlHost) -> bool:
    if upgrade.state is UpgradeState.MIGRATED:
        return upgrade.to_release == RELEASE
    is_lost = upgrade.host == host.name and not Path(upgrade.archive).exists()
    can_be_replaced = activity.admits_release_of(db, upgrade.from_format, present_format)
    return upgrade.state is UpgradeState.MIGRATING and not (is_lost and can_be_replaced)


def run_migration(db: Database, upgrade: Upgrade | None) -> Migration:
    """Migrate the ledger, and complete the record of `back_up` or `last_upgrade` if it is open. Safe to repeat."""
    _require_whole(upgrade)
    present_format = migrate.current(db)
    changes_format = present_format is not None and present_format < migrate.head()
    if changes_format:
        require_stopped(db)
    if upgrade is not None and upgrade.state is UpgradeState.MIGRATING:
        looked_loaded = upgrade.looked_loaded
    else:
        looked_loaded = loading.looks_loaded(db)
        if changes_format:  # an outdated record would look valid again once the earlier release is locked out
            record.forget(db)
            upgrade = None
    migrate.migrate(db)
    if not looked_loaded:
        loading.vouch(db)
    memory_ratio.settle(db)
    if upgrade is None or upgrade.state is not UpgradeState.MIGRATING:
        return Migration(upgrade, address_list.complete(db))
    has_unlisted_writes = activity.read(db) != upgrade.activity_at_backup
    duplicates = address_list.complete(db)  # it may write events
    with migrate.migration_lock(db):
        if record.get(db) == upgrade:  # another run may have been faster
            changes.store_digests(db)
            ended = replace(
                upgrade,
                state=UpgradeState.MIGRATED,
                activity_at_end=activity.read(db),
                to_format=migrate.head(),
                to_release=RELEASE,
                has_unlisted_writes=has_unlisted_writes,
            )
            record.store(db, ended)
    return Migration(record.get(db), duplicates)


def require_stopped(db: Database) -> None:
    if activity.is_reconciler_running(db):
        raise Conflict("an sf-reconciler is running; stop all of fleet's daemons on all hosts first")


def _require_whole(upgrade: Upgrade | None) -> None:
    if upgrade is not None and upgrade.state is UpgradeState.LOADING:
        command = f"`fleet ctl roll-back-ledger {upgrade.archive} --daemons-stopped`"
        raise Conflict(f"a rollback was interrupted while it loaded the backup; run {command} on {upgrade.host}")
