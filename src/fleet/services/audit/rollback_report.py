"""What a rollback would forget, and what the earlier release could not use afterwards. Changes nothing."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from fleet.ledger.db import migrate
from fleet.ledger.db.database import Database
from fleet.ledger.upgrades import changes, spared, subjects
from fleet.ledger.upgrades.changes import RowChange
from fleet.ledger.upgrades.record import Upgrade, UpgradeState
from fleet.ledger.upgrades.subjects import FORGOTTEN, Difference
from fleet.model.lifecycle import OperationKind
from fleet.services.audit import earlier_releases, rollback
from fleet.services.audit.earlier_releases import Unreadable
from fleet.services.audit.upgrade import last_upgrade
from fleet.services.disk_snapshots.store import DiskSnapshotStore

NO_UPGRADE: Final = "none"
_OPEN_WORK: Final = ("operations", "tasks")
_OF_INSTANCES: Final = {
    **dict.fromkeys(("cpus", "memory_mb", "disk_gb"), "resized"),
    **dict.fromkeys(("name", "request", "revision", "protected", "protected_by"), "updated"),
    **dict.fromkeys(("state", "sleeping", "lost_from"), "another state"),
    "node_id": "moved",
}


class Change(NamedTuple):
    kind: str
    name: str
    change: str
    effect: str  # of the rollback


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    state: str  # an `UpgradeState`, or `NO_UPGRADE`
    present_format: str | None
    ledger_format: str | None = None  # this and the next four: of the backup
    from_version: str | None = None
    archive: str | None = None
    host: str | None = None
    taken_at: str | None = None
    is_written: bool | None = None
    changes: Sequence[Change] = ()
    unreadable: Sequence[Unreadable] = ()

    @property
    def has_upgrade_to_undo(self) -> bool:
        return self.state not in {NO_UPGRADE, UpgradeState.LOADED}


def report(db: Database, store: DiskSnapshotStore) -> Report:
    present_format = migrate.current(db)
    upgrade = last_upgrade(db)
    if upgrade is None:
        return Report(state=NO_UPGRADE, present_format=present_format)
    listed: list[Change] = []
    unreadable: list[Unreadable] = []
    if upgrade.verdict is not None:
        is_written = not upgrade.verdict.is_unchanged
    else:
        changed = rollback.changed_rows(db, upgrade)
        is_written = rollback.is_written(db, upgrade, changed)
        unreadable = list(earlier_releases.unreadable(db, store, upgrade.from_format, changed))
        if is_written:
            listed = list(_changes(db, upgrade, changed))
    return Report(
        state=str(upgrade.state),
        present_format=present_format,
        ledger_format=upgrade.from_format,
        from_version=upgrade.from_version,
        archive=upgrade.archive,
        host=upgrade.host,
        taken_at=upgrade.taken_at,
        is_written=is_written,
        changes=listed,
        unreadable=unreadable,
    )


def _changes(db: Database, upgrade: Upgrade, changed: Sequence[RowChange]) -> Iterator[Change]:
    if upgrade.has_unlisted_writes or upgrade.state is UpgradeState.MIGRATING:
        effect = "what was written then is not listed, and counts as after any restore"
        yield Change("ledger", "", "written before its migration had ended", effect)
    by_table = subjects.by_table()
    for row in changed:
        if row.table not in _OPEN_WORK or row.difference is Difference.ADDED:
            subject = by_table[row.table]
            effect = subject.effects.get(row.difference, FORGOTTEN[row.difference])
            yield Change(subject.kind, _name(row.table, row.key, row.names), _in_words(row), effect)
    if upgrade.state is UpgradeState.MIGRATED:
        yield from _open_in_backup(db)


def _open_in_backup(db: Database) -> Iterator[Change]:
    survivors = set(spared.instances(db))
    for operation in changes.at_upgrade(db, "operations"):
        kind, instance_uuid = operation.names
        is_continued = kind == OperationKind.DELETE and instance_uuid not in survivors
        effect = "it continues" if is_continued else "it is cancelled, and what it has done stays"
        yield Change("operation", _name("operations", operation.key, operation.names), "open in the backup", effect)
    for task in changes.at_upgrade(db, "tasks"):
        effect = "it fails, and its finished moves stay"
        yield Change("task", _name("tasks", task.key, task.names), "open in the backup", effect)


def _name(table: str, key: str, names: Sequence[str]) -> str:
    if table in _OPEN_WORK:
        kind, target = names
        return f"{kind} of {target or 'the fleet'} ({key})"
    name = "/".join(filter(None, names))
    return f"{name} ({key})" if table in {"instances", "disk_snapshots", "namespace_claims"} else name


def _in_words(row: RowChange) -> str:
    if row.difference is not Difference.CHANGED:
        return str(row.difference)
    if row.table != "instances":
        return f"changed: {', '.join(row.columns)}"
    words = dict.fromkeys(_OF_INSTANCES.get(column, "updated") for column in row.columns)
    if words.keys() & {"moved", "resized"}:  # these raise the revision, or change the request, too
        words.pop("updated", None)
    return ", ".join(words)
