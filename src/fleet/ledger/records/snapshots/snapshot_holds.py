"""Holds keep the files of a snapshot, even if it is deleted.

| holder                       | holds                                           | until                           |
|------------------------------|-------------------------------------------------|---------------------------------|
| a snapshot with an increment | that disk in each ancestor, not only its parent | the increment is gone, or fails |
| a reader, under its own name | whole snapshots, and what these hold            | its release, or `expires_at`    |

A hold is taken under the lock of a ready snapshot, whose own holds keep its ancestors meanwhile.

That lock is the write of `pinned`. A CHECK keeps a pinned row from the state `deleted`, so the database itself refuses
to delete a held snapshot.
"""

from collections.abc import Collection
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Sql
from fleet.model.snapshots.disk_snapshot import DiskSnapshot

WHOLE: Final = "*"  # in place of a disk's name: all files

PIN = Sql("UPDATE disk_snapshots SET pinned = 1 WHERE uuid = :uuid AND state = 'ready'")
PIN_PARENT = Sql("UPDATE disk_snapshots SET pinned = 1 WHERE uuid = :uuid AND state IN ('ready', 'hidden')")
INSERT = Sql("""
    INSERT {ignore} INTO snapshot_holds (holder, snapshot_uuid, disk, expires_at)
    VALUES (:holder, :uuid, :disk, {now} + :lasts_us)
""")
INHERIT = Sql("""
    INSERT {ignore} INTO snapshot_holds (holder, snapshot_uuid, disk, expires_at)
    SELECT :holder, snapshot_uuid, disk, {now} + :lasts_us FROM snapshot_holds WHERE holder = :uuid [AND disk = :disk]
""")
DROP_OTHER_DISKS = Sql("DELETE FROM snapshot_holds WHERE holder = :holder [AND disk NOT IN :disks]")
DROP_OTHER_CHAINS = Sql("""
    DELETE FROM snapshot_holds WHERE holder = :holder AND disk = :disk AND snapshot_uuid <> :uuid
        AND snapshot_uuid NOT IN (SELECT snapshot_uuid FROM snapshot_holds WHERE holder = :uuid AND disk = :disk)
""")
HELD_BY = Sql("SELECT DISTINCT snapshot_uuid FROM snapshot_holds WHERE holder = :holder [AND disk = :disk]")
IS_HELD = Sql("SELECT 1 FROM snapshot_holds WHERE snapshot_uuid = :uuid LIMIT 1")
HELD_AMONG = Sql("SELECT DISTINCT snapshot_uuid FROM snapshot_holds WHERE snapshot_uuid IN :uuids")
RENEW = Sql("UPDATE snapshot_holds SET expires_at = {now} + :lasts_us WHERE holder = :holder AND expires_at > {now}")
RELEASE = Sql("DELETE FROM snapshot_holds WHERE holder = :holder")


def hold_parent(db: Database, child_uuid: str, parent_uuid: str, disk_name: str) -> bool:
    """False: the parent has been deleted."""

    def work(conn: Connection) -> bool:
        if not PIN.run(conn, uuid=parent_uuid).rowcount:
            return False
        INSERT.run(conn, holder=child_uuid, uuid=parent_uuid, disk=disk_name, lasts_us=None)
        INHERIT.run(conn, holder=child_uuid, uuid=parent_uuid, disk=disk_name, lasts_us=None)
        return True

    return db.unit(work)


def follow_links(target: Connection | Batch, snapshot: DiskSnapshot) -> None:
    """Make a snapshot hold exactly the chains of its increments. An earlier attempt may have chosen other parents."""
    disk_names = [name for name in snapshot.links if snapshot.is_increment(name) and snapshot.has_file_of(name)]
    DROP_OTHER_DISKS.into(target, holder=snapshot.uuid, disks=disk_names or None)
    for name in disk_names:
        values = {"holder": snapshot.uuid, "uuid": snapshot.links[name].parent, "disk": name, "lasts_us": None}
        for statement in (PIN_PARENT, INSERT, INHERIT, DROP_OTHER_CHAINS):
            statement.into(target, values)


def hold(db: Database, holder: str, uuids: Collection[str], seconds: int) -> None:
    """Hold those that are ready, with their chains."""
    lasts_us = seconds * 1_000_000

    def work(conn: Connection) -> None:
        RENEW.run(conn, holder=holder, lasts_us=lasts_us)
        for uuid in sorted(uuids):
            if PIN.run(conn, uuid=uuid).rowcount:
                INSERT.run(conn, holder=holder, uuid=uuid, disk=WHOLE, lasts_us=lasts_us)
                INHERIT.run(conn, holder=holder, uuid=uuid, disk=None, lasts_us=lasts_us)

    db.unit(work)


def held_by(db: Database, holder: str, disk_name: str | None = None) -> list[str]:
    return HELD_BY.scalars(db, holder=holder, disk=disk_name)


def is_held(db: Database, uuid: str) -> bool:
    return IS_HELD.first(db, uuid=uuid) is not None


def held_among(db: Database, uuids: Collection[str]) -> set[str]:
    return set(HELD_AMONG.scalars(db, uuids=uuids)) if uuids else set()


def renew(db: Database, holder: str, seconds: int) -> bool:
    """False: the holds have expired, so their files may be gone."""
    return db.unit(lambda conn: RENEW.run(conn, holder=holder, lasts_us=seconds * 1_000_000).rowcount > 0)


def release(db: Database, holder: str) -> None:
    db.unit(lambda conn: RELEASE.run(conn, holder=holder))
