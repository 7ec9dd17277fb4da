"""The column `guest_settings` of disk snapshots. It can have 1 MiB and holds secrets, so no list reads it."""

import json
from dataclasses import asdict, replace

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Source, Sql, to_json
from fleet.model.instances.protection import protector_of
from fleet.model.snapshots.saved_guest import SavedGuest

GET = Sql("SELECT guest_settings FROM disk_snapshots WHERE uuid = :uuid")
EXISTS = Sql("SELECT 1 FROM disk_snapshots WHERE uuid = :uuid AND guest_settings IS NOT NULL")
SET = Sql("UPDATE disk_snapshots SET guest_settings = :settings WHERE uuid = :uuid [AND state = :state]")


def get(source: Source, snapshot_uuid: str) -> SavedGuest | None:
    """None: the snapshot is imported. stored(0.4.0): its snapshots have no settings either."""
    stored = GET.scalar(source, uuid=snapshot_uuid)
    if not stored:
        return None
    guest = SavedGuest(**json.loads(stored))
    return replace(guest, protected_by=protector_of(guest.protected_by, protected=guest.protected))


def exists(source: Source, snapshot_uuid: str) -> bool:
    return bool(EXISTS.scalar(source, uuid=snapshot_uuid))


def had_tpm(source: Source, snapshot_uuid: str) -> bool:
    guest = get(source, snapshot_uuid)
    return guest is not None and guest.had_tpm


def save(db: Database, snapshot_uuid: str, guest: SavedGuest) -> None:
    """A complete snapshot stays as it is."""
    db.unit(lambda conn: SET.run(conn, uuid=snapshot_uuid, settings=to_json(asdict(guest)), state="creating"))


def restore(target: Connection | Batch, snapshot_uuid: str, guest: SavedGuest) -> None:
    SET.into(target, uuid=snapshot_uuid, settings=to_json(asdict(guest)), state=None)
