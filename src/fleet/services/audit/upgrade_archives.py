"""The archives of an upgrade and of its rollback. No rotation matches their names, and none is ever overwritten."""

from datetime import datetime
from pathlib import Path
from typing import NamedTuple
from uuid import uuid4
from zipfile import ZipFile

from fleet.ledger.backup import archive, dump, sqlite_copy
from fleet.ledger.db import migrate
from fleet.ledger.db.database import Database
from fleet.ledger.upgrades import record
from fleet.model.errors import FleetError


class ControlHost(NamedTuple):
    name: str
    admin_key_file: Path


def write(
    db: Database, prefix: Path, ledger_format: str, host: ControlHost, now: datetime, *, has_record: bool
) -> tuple[Path, archive.Manifest]:
    """The caller holds the migration lock. A dump that had the record of the upgrade would replace it in a load."""
    manifest = archive.Manifest(ledger_format, f"{now:%Y-%m-%dT%H:%M:%SZ}", host.name)
    path = Path(f"{prefix}-{now:%Y%m%dT%H%M%SZ}-{uuid4().hex[:8]}.zip").absolute()
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with archive.writing(path, manifest, host.admin_key_file.read_bytes(), _member(db)) as stream:
            if db.is_sqlite:
                sqlite_copy.write(db, stream)
            else:
                dump.write(db, stream, omitted_table=None if has_record else record.TABLE)
    except OSError as error:
        raise FleetError(f"the backup to {path.parent} failed: {error}") from None
    return path, manifest


def check(db: Database, path: Path) -> archive.Manifest:
    return archive.check(path, migrate.head(), _member(db))


def load(db: Database, path: Path) -> None:
    """Replace all tables but the record of the upgrade. The caller holds the migration lock."""
    with ZipFile(path) as members, members.open(_member(db)) as stream:
        if db.is_sqlite:
            sqlite_copy.load(db, stream, kept_table=record.TABLE)
        else:
            dump.load(db, stream, kept_table=record.TABLE)
    db.close()  # on Galera, the dump has replaced the record of the writer


def _member(db: Database) -> str:
    return archive.SQLITE_COPY if db.is_sqlite else archive.DUMP
