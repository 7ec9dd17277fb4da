"""When instances get their scheduled snapshots. A row follows a stored request, or a policy (`policy_schedules.py`).

Without a window, each instance has a fixed place within its interval, which comes from its uuid. So instances that are
created together do not start together, and a late snapshot does not shift the following ones.
"""

import hashlib
from dataclasses import dataclass
from functools import partial

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.excerpt import Excerpt
from fleet.ledger.db.statements import Batch, Source, Sql, from_row
from fleet.ledger.records import reached
from fleet.ledger.records.snapshots.snapshot_policies import IS_UNDER_POLICY, JOIN_POLICY
from fleet.model.access.reach import Reach
from fleet.model.operations.operation import SCHEDULED
from fleet.model.snapshots.disk_snapshot import KEEP_DEFAULT

RETRY_SECONDS = 900  # after a failed attempt, unless the interval is shorter
OVERDUE_SECONDS = 3600  # after its time; it may wait for other snapshots of its node, and the copy takes time
NEED_SECONDS = 86_400  # for which a size that did not fit is trusted; the guest may have deleted data since
ROWS_MAX = 500
STATES_WITH_DISKS = ("running", "stopped", "lost")

_RETRY_US = RETRY_SECONDS * 1_000_000
_NEXT_TIME = "{{now}} + {every} - ({{now}} - {offset}) % {every}"
FIRST = _NEXT_TIME.format(every=":every_us", offset=":offset_us")
_NEXT = _NEXT_TIME.format(every="every_us", offset="offset_us")
_OF_INSTANCES = "FROM snapshot_schedules s JOIN instances i ON i.uuid = s.instance_uuid"

EXIST = Sql("SELECT EXISTS (SELECT 1 FROM snapshot_schedules)")
INSERT = Sql(f"""
    INSERT INTO snapshot_schedules (instance_uuid, every_us, offset_us, keep, due_at, attempt_at)
    VALUES (:uuid, :every_us, :offset_us, :keep, {FIRST}, {FIRST})
    {{or_update}} keep = :keep
""")
DELETE = Sql("DELETE FROM snapshot_schedules WHERE instance_uuid IN :uuids [AND every_us <> :every_us]")
DELETE_OF_POLICY = Sql("DELETE FROM snapshot_schedules WHERE instance_uuid = :uuid AND policy IS NOT NULL")
END_ROTATION_OF_POLICY = Sql("""
    UPDATE disk_snapshots SET rotating = 0 WHERE instance_uuid = :uuid AND rotating = 1 AND EXISTS (
        SELECT 1 FROM snapshot_schedules WHERE instance_uuid = :uuid AND policy IS NOT NULL AND keep > :keep)
""")
# The row of a policy can be a minute behind, and nothing must be deleted by an outdated number.
KEEP = Sql(f"""
    SELECT CASE WHEN s.policy IS NULL THEN s.keep WHEN s.policy = p.scope AND {IS_UNDER_POLICY} THEN p.keep END
    FROM snapshot_schedules s LEFT JOIN instances i ON i.uuid = s.instance_uuid {JOIN_POLICY}
    WHERE s.instance_uuid = :uuid
""")
NOTE_ATTEMPT = Sql(f"""
    UPDATE snapshot_schedules
    SET attempt_at = {{now}} + CASE WHEN every_us < {_RETRY_US} THEN every_us ELSE {_RETRY_US} END
    WHERE instance_uuid = :uuid
""")
NOTE_SUCCESS = Sql(f"UPDATE snapshot_schedules SET due_at = {_NEXT}, attempt_at = {_NEXT} WHERE instance_uuid = :uuid")
NOTE_NEED = Sql("UPDATE snapshot_schedules SET needed_bytes = :needed, needed_at = {now} WHERE instance_uuid = :uuid")
NEED = Sql(f"""
    SELECT needed_bytes FROM snapshot_schedules
    WHERE instance_uuid = :uuid AND needed_at > {{now}} - {NEED_SECONDS * 1_000_000}
""")
FORGET_NEED = Sql("UPDATE snapshot_schedules SET needed_bytes = 0 WHERE instance_uuid = :uuid")
# In a window, the guest that has been unsaved longest goes first. A retry goes to the end, or a guest whose copy always
# fails would take the whole night. A schedule without a window overtakes them all before it is overdue, except those
# that are about to miss their window, or have missed one. So frequent schedules cannot crowd the policy out.
_HAS_WAITED = f"s.attempt_at < {{now}} - {OVERDUE_SECONDS * 1_000_000 // 2}"
_RANK = f"""CASE WHEN s.attempt_at <= s.opens_at AND s.due_at < {{now}} + {OVERDUE_SECONDS * 1_000_000}
        THEN s.saved_at - {{now}}
    WHEN s.attempt_at <= s.opens_at THEN s.saved_at
    WHEN s.opens_at IS NULL AND {_HAS_WAITED} THEN -1
    ELSE s.attempt_at END"""
# Only the first of each node is needed: a node gets one scheduled snapshot at a time. It gives way to manual
# snapshots for a while, and then queues behind them, because these may never pause.
DUE = Sql(f"""
    SELECT uuid FROM (
        SELECT i.uuid, s.attempt_at, {_RANK} AS place,
            ROW_NUMBER() OVER (PARTITION BY i.node_id ORDER BY {_RANK}, s.attempt_at) AS turn
        {_OF_INSTANCES} JOIN nodes n ON n.id = i.node_id
        WHERE s.attempt_at <= {{now}} AND i.state IN ('running', 'stopped')
            AND n.state = 'active' AND n.scheduling <> 'draining'
            AND NOT EXISTS (
                SELECT 1 FROM operations o WHERE o.node_id = i.node_id AND o.state IN ('pending', 'running')
                    AND o.kind = 'snapshot' AND (o.step = '{SCHEDULED}' OR NOT {_HAS_WAITED}))
            AND NOT EXISTS (
                SELECT 1 FROM operations o WHERE o.instance_uuid = i.uuid AND o.state IN ('pending', 'running')
                    AND o.kind <> 'clean' AND NOT (o.kind = 'snapshot' AND {_HAS_WAITED}))
    ) waiting WHERE turn = 1 ORDER BY place, attempt_at LIMIT :limit
""")
HAS_DISKS = f"i.state IN {STATES_WITH_DISKS}"
IS_LATE = f"s.due_at < {{now}} - {OVERDUE_SECONDS * 1_000_000}"
OVERDUE = Sql(f"""
    SELECT i.namespace, SUM({IS_LATE}) AS instances {_OF_INSTANCES} WHERE {HAS_DISKS} GROUP BY i.namespace
""")
# DISTINCT makes MariaDB find the late schedules first. Otherwise it reads the wide row of each instance.
MOST_OVERDUE = Sql(f"""
    SELECT i.uuid, i.name, i.namespace, late.due_at, COUNT(*) OVER () AS total
    FROM (SELECT DISTINCT s.instance_uuid, s.due_at FROM snapshot_schedules s WHERE {IS_LATE}) late
    JOIN instances i {{by_primary_key}} ON i.uuid = late.instance_uuid
    WHERE {HAS_DISKS} {reached.within("i.namespace", "i.uuid")} ORDER BY late.due_at, i.uuid LIMIT :limit
""")
# No attempt is planned more than one interval ahead, unless the clock has stepped back since.
AHEAD = Sql(f"""
    SELECT instance_uuid FROM snapshot_schedules
    WHERE attempt_at > {{now}} + every_us AND opens_at IS NULL LIMIT {ROWS_MAX}
""")
PLAN_ANEW = Sql(f"""
    UPDATE snapshot_schedules SET due_at = {{least}}(due_at, {_NEXT}), attempt_at = {_NEXT}
    WHERE instance_uuid IN :uuids
""")
ENDED = Sql(f"""
    SELECT s.instance_uuid FROM snapshot_schedules s LEFT JOIN instances i ON i.uuid = s.instance_uuid
    WHERE s.attempt_at <= {{now}} AND (i.uuid IS NULL OR i.state = 'deleted') LIMIT {ROWS_MAX}
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class LateInstance:
    uuid: str
    name: str
    namespace: str
    due_at_us: int


def offset_us(uuid: str, every_us: int) -> int:
    return int.from_bytes(hashlib.sha256(uuid.encode()).digest()) % every_us


def insert(target: Connection | Batch, uuid: str, every_seconds: int, keep: int) -> None:
    every_us = every_seconds * 1_000_000
    INSERT.into(target, uuid=uuid, every_us=every_us, offset_us=offset_us(uuid, every_us), keep=keep or KEEP_DEFAULT)


def change(target: Connection | Batch, uuid: str, every_seconds: int, keep: int) -> None:
    """An interval of 0 ends the schedule. The next time stays unless the interval changes."""
    leave_policy(target, uuid, keep or KEEP_DEFAULT)
    DELETE.into(target, uuids=[uuid], every_us=every_seconds * 1_000_000)
    if every_seconds:
        insert(target, uuid, every_seconds, keep)


def leave_policy(target: Connection | Batch, uuid: str, keep: int = 0) -> None:
    """End the schedule that a policy has given. Its snapshots rotate on only if their next schedule keeps as many."""
    END_ROTATION_OF_POLICY.into(target, uuid=uuid, keep=keep)
    DELETE_OF_POLICY.into(target, uuid=uuid)


def exist(source: Source) -> bool:
    return bool(EXIST.scalar(source))


def keep(source: Source, uuid: str) -> int | None:
    """None: the instance has no schedule."""
    number: int | None = KEEP.scalar(source, uuid=uuid)
    return number


def note_attempt(target: Connection | Batch, uuid: str) -> None:
    NOTE_ATTEMPT.into(target, uuid=uuid)


def note_success(target: Connection | Batch, uuid: str) -> None:
    NOTE_SUCCESS.into(target, uuid=uuid)


def note_need(db: Database, uuid: str, size_bytes: int) -> None:
    """Remember the size at which a copy of the instance's disk did not fit."""
    db.unit(lambda conn: NOTE_NEED.run(conn, uuid=uuid, needed=size_bytes))


def needed_bytes(source: Source, uuid: str) -> int:
    """Return the least that the instance's next snapshot is expected to need."""
    return int(NEED.scalar(source, uuid=uuid) or 0)


def forget_need(target: Connection | Batch, uuid: str) -> None:
    FORGET_NEED.into(target, uuid=uuid)


def postpone(db: Database, uuid: str) -> None:
    db.unit(lambda conn: note_attempt(conn, uuid))


def due(db: Database, limit: int) -> list[str]:
    """Return the instances whose snapshot can begin now."""
    return DUE.scalars(db, limit=limit)


def overdue(source: Source) -> dict[str, int]:
    """Count the instances whose snapshot is late, in each namespace that has a schedule."""
    return {row["namespace"]: int(row["instances"]) for row in OVERDUE.all(source)}


def most_overdue(source: Source, reach: Reach | None, limit: int) -> Excerpt[LateInstance]:
    """Return the instances that `overdue` counts, those that have waited longest first. None: all namespaces."""
    rows = MOST_OVERDUE.all(source, **reached.values_of(reach), limit=limit)
    return Excerpt.of(rows, partial(from_row, LateInstance))


def follow_clock(db: Database) -> None:
    """Plan anew what was planned by a clock that was ahead. Its instances would get no snapshot until that time."""
    if uuids := AHEAD.scalars(db):
        db.unit(lambda conn: PLAN_ANEW.run(conn, uuids=uuids))


def forget_ended(db: Database) -> None:
    if uuids := ENDED.scalars(db):
        db.unit(lambda conn: DELETE.run(conn, uuids=uuids, every_us=None))
