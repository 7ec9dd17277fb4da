"""The rows of `snapshot_schedules` that stand for a policy. The leading reconciler derives them, and so repairs them.

| column          | in such a row                                                                           |
|-----------------|-----------------------------------------------------------------------------------------|
| `policy`        | the policy's scope                                                                      |
| `policy_window` | its window and zone. If it has none, the row follows the rules of an own schedule.      |
| `covered_at`    | since when a window without a copy counts as missed                                     |
| `saved_at`      | the time of the instance's last good snapshot, or 0                                     |
| `opens_at`      | from when a copy may begin in the present or next window. A later `attempt_at`: a retry |
| `due_at`        | the end of the first window that is owed a copy                                         |
"""

from collections.abc import Collection, Sequence
from dataclasses import asdict, dataclass

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Record, Sql, from_row, newest_of_states
from fleet.ledger.records.snapshots import snapshot_schedules
from fleet.ledger.records.snapshots.disk_snapshots import IS_GOOD, LEAVE_ROTATION, REQUESTED_AT
from fleet.ledger.records.snapshots.snapshot_policies import COLUMNS, COVER, JOIN_MINIMUM, JOIN_POLICY, policy_of
from fleet.model.snapshots.snapshot_coverage import Cover
from fleet.model.snapshots.snapshot_policy import SnapshotPolicy
from fleet.names import SYSTEM

IN_USE = Sql("""
    SELECT EXISTS (SELECT 1 FROM snapshot_policies WHERE begins_at <= {now})
        OR EXISTS (SELECT 1 FROM snapshot_schedules WHERE policy IS NOT NULL)
""")
PAGE = newest_of_states(
    """SELECT created_at AS at, uuid FROM instances FORCE INDEX (ix_instances_state_created_at)
    WHERE state = '#' [AND (created_at < :at OR (created_at = :at AND uuid < :uuid))]
    ORDER BY created_at DESC, uuid DESC LIMIT :limit""",
    snapshot_schedules.STATES_WITH_DISKS,
)
READ = Sql(f"""
    SELECT i.uuid, {COVER} AS cover, {COLUMNS},
        r.policy, r.policy_window, r.every_us, r.keep AS row_keep, r.covered_at, r.saved_at, r.opens_at, r.due_at,
        (SELECT s.created_at FROM disk_snapshots s WHERE s.instance_uuid = i.uuid AND {IS_GOOD}
            ORDER BY s.created_at DESC LIMIT 1) AS last_good_at,
        (SELECT {REQUESTED_AT} FROM disk_snapshots s WHERE s.instance_uuid = i.uuid AND s.scheduled = 1 AND {IS_GOOD}
            ORDER BY s.created_at DESC LIMIT 1) AS last_scheduled_at
    FROM instances i {{by_primary_key}} {JOIN_POLICY} LEFT JOIN snapshot_schedules r ON r.instance_uuid = i.uuid
    WHERE i.uuid IN :uuids
""")
# Each change of an interval plans the next snapshot anew, so a tenant could put it off for ever.
PUT_OFF = Sql(f"""
    SELECT i.uuid FROM instances i {{by_primary_key}} JOIN snapshot_schedules r ON r.instance_uuid = i.uuid
        {JOIN_MINIMUM}
    WHERE i.uuid IN :uuids AND i.namespace <> '{SYSTEM}' AND minimum.begins_at <= {{now}}
        AND r.opens_at IS NULL AND r.due_at > {{now}}
        AND {{now}} - {{greatest}}(r.every_us, minimum.every_seconds * 1000000)
            - {snapshot_schedules.OVERDUE_SECONDS * 1_000_000} > COALESCE(
                (SELECT MAX(s.created_at) FROM disk_snapshots s
                    WHERE s.instance_uuid = i.uuid AND s.scheduled = 1 AND s.state = 'ready'), i.created_at)
""")
MAKE_DUE = Sql("""
    UPDATE snapshot_schedules SET due_at = {now}, attempt_at = {now} WHERE instance_uuid IN :uuids AND opens_at IS NULL
""")
# The instance may have got a schedule of its own since it was read. Neither statement touches that.
INSERT = Sql(f"""
    INSERT {{ignore}} INTO snapshot_schedules (instance_uuid, every_us, offset_us, keep, due_at, attempt_at, policy)
    VALUES (:uuid, :every_us, :offset_us, :keep, {snapshot_schedules.FIRST}, {snapshot_schedules.FIRST}, :policy)
""")
UPDATE = Sql("""
    UPDATE snapshot_schedules SET policy = :policy, policy_window = :policy_window, keep = :keep,
        covered_at = :covered_at_us, saved_at = :saved_at_us, opens_at = :opens_at_us,
        attempt_at = COALESCE(:opens_at_us, attempt_at), due_at = COALESCE(:due_at_us, due_at)
    WHERE instance_uuid = :uuid AND policy IS NOT NULL
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicySchedule:
    policy: str
    policy_window: str
    every_us: int
    keep: int
    covered_at_us: int
    saved_at_us: int
    opens_at_us: int | None  # this and the next: None without a window
    due_at_us: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Guest:
    uuid: str
    policy: SnapshotPolicy | None  # that covers it
    schedule: PolicySchedule | None
    last_good_at_us: int | None
    last_scheduled_at_us: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    guest: Guest
    wanted: PolicySchedule | None
    starts_anew: bool = False
    ends_rotation: bool = False  # of the snapshots that it has now


def is_in_use(db: Database) -> bool:
    return bool(IN_USE.scalar(db))


def page(db: Database, before: tuple[int, str] | None, limit: int) -> list[tuple[int, str]]:
    """Return the creation time and the uuid of instances that have disks, newest first."""
    at, uuid = before or (None, None)
    return [(row["at"], row["uuid"]) for row in PAGE.all(db, at=at, uuid=uuid, limit=limit)]


def read(db: Database, uuids: Collection[str]) -> list[Guest]:
    return [_guest(row) for row in READ.all(db, uuids=uuids)]


def catch_up(db: Database, uuids: Collection[str]) -> None:
    """Make the snapshots of tenants' guests due that have had none for longer than the cluster's policy allows."""
    if put_off := PUT_OFF.scalars(db, uuids=uuids):
        db.unit(lambda conn: MAKE_DUE.run(conn, uuids=put_off))


def write(db: Database, changes: Sequence[Change]) -> None:
    def work(conn: Connection) -> None:
        batch = Batch(conn)
        for change in changes:
            _add(batch, change)
        batch.send()

    db.unit(work)


def _add(batch: Batch, change: Change) -> None:
    guest = change.guest
    wanted = change.wanted
    if wanted is None:
        snapshot_schedules.leave_policy(batch, guest.uuid)
        return
    if change.ends_rotation:
        LEAVE_ROTATION.into(batch, instance=guest.uuid)
    values = asdict(wanted) | {"uuid": guest.uuid}
    if change.starts_anew:
        snapshot_schedules.DELETE_OF_POLICY.into(batch, uuid=guest.uuid)
        INSERT.into(batch, values, offset_us=snapshot_schedules.offset_us(guest.uuid, wanted.every_us))
    UPDATE.into(batch, values)


def _guest(row: Record) -> Guest:
    schedule = None
    if row["policy"] is not None:
        due_at_us = None if row["opens_at"] is None else row["due_at"]
        schedule = from_row(PolicySchedule, row, every_us=row["every_us"], keep=row["row_keep"], due_at_us=due_at_us)
    is_covered = row["cover"] in {Cover.CLUSTER_POLICY, Cover.NAMESPACE_POLICY}
    return from_row(Guest, row, policy=policy_of(row) if is_covered else None, schedule=schedule)
