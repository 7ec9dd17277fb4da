"""The record of the last upgrade. It is written before the first revision, and outlasts the load of the backup.

So the table `upgrades` can exist in a ledger of any format. Later releases read it, and must keep its columns.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Final

from sqlalchemy import inspect
from sqlalchemy.schema import CreateTable

from fleet.ledger.db.database import Database
from fleet.ledger.db.schema import metadata
from fleet.ledger.db.statements import Sql, from_row, to_json

TABLE: Final = "upgrades"

GET = Sql("SELECT record FROM upgrades WHERE id = 1")
STORE = Sql("INSERT INTO upgrades (id, record) VALUES (1, :record) {or_update} record = :record")
FORGET = Sql("DELETE FROM upgrades")


class UpgradeState(StrEnum):
    MIGRATING = "migrating"  # the backup is complete
    MIGRATED = "migrated"
    LOADING = "loading"  # a rollback has its verdict, and may have dropped tables
    LOADED = "loaded"


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """What a rollback has read from the ledger that it replaces."""

    is_unchanged: bool
    saved: str  # the archive of the replaced ledger
    activity: Mapping[str, int]
    spared_instances: Sequence[str]  # this and the next: `spared.py`
    spared_snapshots: Sequence[str]
    revocations: Sequence[tuple[str, str, int]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Upgrade:
    state: UpgradeState
    archive: str
    host: str  # which has the archive
    taken_at: str
    from_format: str
    from_version: str | None
    looked_loaded: bool  # before the upgrade; see `backup/loading.py`
    activity_at_backup: Mapping[str, int]  # this and the next: `activity.py`
    activity_at_end: Mapping[str, int] | None = None  # of the migration, like the next three
    to_format: str | None = None
    to_release: str | None = None
    has_unlisted_writes: bool = False  # between the backup and the digests
    verdict: Verdict | None = None


def get(db: Database) -> Upgrade | None:
    with db.read() as conn:
        stored = GET.scalar(conn) if inspect(conn).has_table(TABLE) else None
    if stored is None:
        return None
    fields = json.loads(stored)
    verdict = fields["verdict"] and Verdict(**fields["verdict"])
    activities = {name: fields[name] for name in ("activity_at_backup", "activity_at_end")}
    return from_row(Upgrade, fields, verdict=verdict, **activities)


def create_table(db: Database) -> None:
    with db.migration_engine.begin() as conn:
        conn.execute(CreateTable(metadata.tables[TABLE], if_not_exists=True))


def forget(db: Database) -> None:
    if get(db) is not None:
        db.unit(FORGET.run)


def store(db: Database, upgrade: Upgrade) -> None:
    db.unit(lambda conn: STORE.run(conn, record=to_json(asdict(upgrade))))
