"""The CD-ROMs that instances use. `images.remove` refuses an ISO while one of its rows counts.

| `operation_uuid` | the CD-ROM                 | the row counts                     |
|------------------|----------------------------|------------------------------------|
| empty            | is in the drive            | until the instance is deleted      |
| an operation's   | is on its way to the drive | while that operation is unfinished |

So no cancel, failure or loss of a node has to release a CD-ROM. A new use shares the lock on the image's row, which
`images.remove` takes before it looks for users: of the two, the later one sees the other, and is refused.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Source, Sql

USERS_SHOWN_MAX: Final = 5

_IS_OPEN = """EXISTS (SELECT 1 FROM operations o
    WHERE o.uuid = instance_discs.operation_uuid AND o.finished_at IS NULL)"""
IN_USE: Final = f"""instance_discs JOIN instances i ON i.uuid = instance_discs.instance_uuid
    AND i.state <> 'deleted' AND (instance_discs.operation_uuid = '' OR {_IS_OPEN})"""
USERS = Sql(f"""
    SELECT i.namespace, i.name, i.uuid, MIN(instance_discs.drive) AS drive FROM {IN_USE}
    WHERE instance_discs.image_id = :image_id GROUP BY i.namespace, i.name, i.uuid
    ORDER BY i.namespace, i.name LIMIT {USERS_SHOWN_MAX}
""")
HOLD = Sql("""
    INSERT INTO instance_discs (instance_uuid, drive, operation_uuid, image_id)
    SELECT :instance_uuid, :drive, :operation_uuid, id FROM images WHERE id = :image_id AND removed_at IS NULL {share}
""")
INSERT = Sql("""
    INSERT INTO instance_discs (instance_uuid, drive, operation_uuid, image_id)
    VALUES (:instance_uuid, :drive, '', :image_id)
""")
EMPTY = Sql(
    "DELETE FROM instance_discs WHERE instance_uuid = :instance_uuid AND drive = :drive AND operation_uuid = ''"
)
FORGET_ENDED = Sql(f"""
    DELETE FROM instance_discs WHERE instance_uuid = :instance_uuid AND operation_uuid <> '' AND NOT {_IS_OPEN}
""")
INSERTED = Sql("SELECT drive, image_id FROM instance_discs WHERE instance_uuid = :uuid AND operation_uuid = ''")
LOCK_NAMED = Sql("SELECT id FROM images WHERE live_name = :name AND format = 'iso' {share}")
LOCK_NAMES = Sql("SELECT JSON_EXTRACT(request, '$.cdroms') FROM instances WHERE uuid = :uuid {for_update}")
NAMING = Sql("""
    SELECT uuid, JSON_EXTRACT(request, '$.cdroms') AS cdroms,
        (SELECT COUNT(*) FROM instance_discs d WHERE d.instance_uuid = i.uuid AND d.operation_uuid = '') AS inserted
    FROM instances i WHERE state <> 'deleted' AND JSON_EXTRACT(request, '$.cdroms') IS NOT NULL ORDER BY uuid
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class Hold:
    """Keeps an ISO from being removed. If it is removed already, the plan ends as `Outdated("cdrom")`."""

    instance_uuid: str
    drive: int  # counts from 1
    image_id: str
    operation_uuid: str = ""  # that inserts it; empty: a new instance has it from the start


@dataclass(frozen=True, slots=True, kw_only=True)
class Loaded:
    """What a drive has from now on. The plan's `InstanceChange` must set `cdroms` to match."""

    instance_uuid: str
    drive: int
    image_id: str | None  # None: the drive is empty


CdromChange = Hold | Loaded


@dataclass(frozen=True, slots=True)
class User:
    namespace: str
    name: str
    uuid: str
    drive: int


def change(batch: Batch, wanted: CdromChange) -> int | None:
    """Add the change to a batch. Return the position of the statement that must match a row, if there is one."""
    drive = {"instance_uuid": wanted.instance_uuid, "drive": wanted.drive}
    if isinstance(wanted, Loaded):
        EMPTY.into(batch, drive)
        if wanted.image_id is not None:
            INSERT.into(batch, drive, image_id=wanted.image_id)
        return None
    if wanted.operation_uuid:
        FORGET_ENDED.into(batch, drive)
    position = len(batch)
    HOLD.into(batch, drive, image_id=wanted.image_id, operation_uuid=wanted.operation_uuid)
    return position


def inserted_ids(source: Source, instance_uuid: str) -> dict[int, str]:
    """Return the ids of the images in an instance's drives, by drive."""
    return {row["drive"]: row["image_id"] for row in INSERTED.all(source, uuid=instance_uuid)}


def users(source: Source, image_id: str) -> list[User]:
    """Return the first few instances that use an ISO."""
    return USERS.load(User, source, image_id=image_id)


def ids_named(source: Source, cdroms: Sequence[str]) -> dict[int, str]:
    """Return the ids of the CD-ROMs that a domain names, by drive. A drive with an unknown name counts as empty."""
    ids = {drive: LOCK_NAMED.scalar(source, name=name) for drive, name in enumerate(cdroms, start=1) if name}
    return {drive: image_id for drive, image_id in ids.items() if image_id is not None}


def follow_names(conn: Connection, instance_uuid: str, cdroms: Sequence[str]) -> None:
    """Record the CD-ROMs that a domain names, after the ledger has lost them. The instance's row must be locked."""
    for drive in inserted_ids(conn, instance_uuid):
        EMPTY.run(conn, instance_uuid=instance_uuid, drive=drive)
    for drive, image_id in ids_named(conn, cdroms).items():
        INSERT.run(conn, instance_uuid=instance_uuid, drive=drive, image_id=image_id)


def unlinked(db: Database) -> dict[str, list[str]]:
    """Return the `cdroms` of the instances that name an ISO for which a rebuild of the ledger has found no image."""
    found = {}
    for row in NAMING.all(db):
        cdroms = json.loads(row["cdroms"])
        if len(list(filter(None, cdroms))) > row["inserted"]:
            found[row["uuid"]] = cdroms
    return found


def link(db: Database, instance_uuid: str) -> None:
    """Record those CD-ROMs of an instance whose images have been added again."""

    def work(conn: Connection) -> None:
        follow_names(conn, instance_uuid, json.loads(LOCK_NAMES.scalar(conn, uuid=instance_uuid) or "[]"))

    db.unit(work)
