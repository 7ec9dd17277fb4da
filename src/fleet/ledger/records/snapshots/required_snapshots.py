"""The snapshots that the cluster's policy requires. A tenant cannot delete them, and the rotation spares them.

| column       | says                                                                                               |
|--------------|----------------------------------------------------------------------------------------------------|
| `required`   | It stands for one period of the policy. This is set when the snapshot is queued, and never later.  |
| `may_expire` | The policy itself has taken it. It expires only if it is also still in the rotation.               |
| `release_at` | The date that the delete of its guest has announced.                                               |
| `wait_us`    | What is left of the same period, counted in short steps since `counted_at`.                        |

Both the date and the count must have run out, so no jump of the clock ends a snapshot early.
"""

from dataclasses import dataclass
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import NOW, Source, Sql
from fleet.ledger.records import events
from fleet.ledger.records.snapshots.disk_snapshots import COUNTS, IS_GOOD, REQUESTED_AT, ROWS_MAX
from fleet.model.access.actor import Actor
from fleet.model.base.timestamps import format_minute

WILL_EXPIRE: Final = "snapshots will expire"
STEP_SECONDS_MAX: Final = 600  # a longer gap is an outage, or a jump of the clock

_GUEST_LIVES = "EXISTS (SELECT 1 FROM instances i WHERE i.uuid = s.instance_uuid AND i.state <> 'deleted')"
LAST_REQUESTED_AT = Sql(f"""
    SELECT {REQUESTED_AT} FROM disk_snapshots s WHERE s.instance_uuid = :instance AND s.required = 1 AND {IS_GOOD}
    ORDER BY s.created_at DESC LIMIT 1
""")
BEYOND = Sql(f"""
    SELECT uuid FROM disk_snapshots WHERE instance_uuid = :instance AND required = 1 AND state = 'ready'
    ORDER BY created_at DESC, uuid DESC LIMIT {ROWS_MAX} OFFSET :kept
""")
RELEASE = Sql("UPDATE disk_snapshots SET required = 0, may_expire = 0, release_at = NULL WHERE uuid IN :uuids")
OF_GUEST = Sql(f"""
    SELECT uuid, may_expire AND rotating AS expires FROM disk_snapshots s
    WHERE instance_uuid = :instance AND required = 1 AND {COUNTS}
""")
SET_DATE = Sql("""
    UPDATE disk_snapshots SET release_at = :release_at_us, wait_us = :wait_us, counted_at = {now}
    WHERE uuid IN :uuids AND required = 1
""")
DATED = Sql(f"""
    SELECT uuid, instance_uuid, namespace, may_expire AND rotating AS expires, {_GUEST_LIVES} AS guest_lives,
        release_at <= {{now}} AND wait_us <= 0 AS is_over
    FROM disk_snapshots s WHERE release_at IS NOT NULL AND state = 'ready' ORDER BY release_at
""")
COUNT_DOWN = Sql(f"""
    UPDATE disk_snapshots
    SET wait_us = wait_us - {{least}}({{greatest}}({{now}} - counted_at, 0), {STEP_SECONDS_MAX * 1_000_000}),
        counted_at = {{now}}
    WHERE uuid IN :uuids
""")
# The request of a delete sets the date just before it queues the delete, so a fresh date stays.
WITHDRAW = Sql(f"""
    UPDATE disk_snapshots SET release_at = NULL
    WHERE uuid IN :uuids AND counted_at < {{now}} - {STEP_SECONDS_MAX * 1_000_000} AND NOT EXISTS (
        SELECT 1 FROM operations o
        WHERE o.instance_uuid = disk_snapshots.instance_uuid AND o.kind = 'delete' AND o.finished_at IS NULL)
""")
HEIRS = Sql("""
    SELECT uuid FROM instances WHERE namespace = :namespace AND state <> 'deleted' AND INSTR(descent, :instance) > 0
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class Dated:
    uuid: str
    instance_uuid: str
    namespace: str
    expires: bool  # False: it stays, and becomes the tenant's to delete
    guest_lives: bool
    is_over: bool


@dataclass(frozen=True, slots=True)
class Expiry:
    snapshots: int
    at_us: int


def last_requested_at_us(source: Source, instance_uuid: str) -> int | None:
    at_us: int | None = LAST_REQUESTED_AT.scalar(source, instance=instance_uuid)
    return at_us


def release_beyond(db: Database, instance_uuid: str, kept: int) -> None:
    release(db, BEYOND.scalars(db, instance=instance_uuid, kept=kept))


def release(db: Database, uuids: list[str]) -> None:
    if uuids:
        db.unit(lambda conn: RELEASE.run(conn, uuids=uuids))


def of_guest(db: Database, instance_uuid: str) -> dict[str, bool]:
    """Return whether each required snapshot may expire, by its uuid."""
    return {row["uuid"]: bool(row["expires"]) for row in OF_GUEST.all(db, instance=instance_uuid)}


def set_date(db: Database, uuids: list[str], period_seconds: int) -> int:
    """Return the date."""
    wait_us = period_seconds * 1_000_000

    def work(conn: Connection) -> int:
        release_at_us = int(NOW.scalar(conn)) + wait_us
        SET_DATE.run(conn, uuids=uuids, release_at_us=release_at_us, wait_us=wait_us)
        return release_at_us

    return db.unit(work)


def record_expiry(db: Database, instance_uuid: str, expiry: Expiry, *, by: Actor) -> None:
    payload = {"expires_on": format_minute(expiry.at_us)}
    db.unit(lambda conn: events.record(conn, "instance", instance_uuid, WILL_EXPIRE, payload, by=by))


def dated(db: Database) -> list[Dated]:
    return DATED.load(Dated, db)


def count_down(db: Database, uuids: list[str]) -> None:
    if uuids:
        db.unit(lambda conn: COUNT_DOWN.run(conn, uuids=uuids))


def withdraw_dates(db: Database, uuids: list[str]) -> None:
    """The delete of their guest has failed."""
    if uuids:
        db.unit(lambda conn: WITHDRAW.run(conn, uuids=uuids))


def heirs(db: Database, snapshot: Dated) -> list[str]:
    """Return the living instances whose disks descend from those of the snapshot's guest."""
    return HEIRS.scalars(db, namespace=snapshot.namespace, instance=snapshot.instance_uuid)
