"""Operations: durable records of work to do on a node. The row is the truth, the queue only wakes it.

A worker takes an operation by a guarded update that counts `lease_number` up; every later write of that worker repeats
the number, so one that lost its lease (frozen, cut off, thought dead) can write nothing. Expiry and due times are the
database's clock, never a worker's.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Insert, Sql, SqlOfLists, WideSelect
from fleet.model.lifecycle import OperationKind, OperationState

MICROSECONDS: Final = 1_000_000
ERROR_CHARACTERS_MAX: Final = 2000
ATTEMPTS_MAX: Final = 5
PROGRESS_CHARACTERS_MAX: Final = 255
KEEP_DISKS: Final = "keep_disks"
DELETE_DISKS: Final = "delete_disks"
"""The steps of a delete of an adopted guest; a clean-up may keep disks too."""
FORCED: Final = "force"
AFTER_RESTART: Final = "after_restart"
"""The step of a start that follows a restart of the node: what the guest needs there may still be on its way."""
"""The step of a stop that does not ask the guest."""

_COLUMNS = (
    "o.uuid, o.kind, o.state, o.instance_uuid, o.namespace, o.node_id, n.name AS node, o.step, o.attempts,"
    " o.attempts_max, o.lease_owner, o.lease_number, o.lease_expires_at, o.next_attempt_at, o.error,"
    " o.created_at, o.updated_at, o.finished_at, o.progress"
)
_TABLES = "FROM operations o LEFT JOIN nodes n ON n.id = o.node_id"
_FROM = f"SELECT {_COLUMNS} {_TABLES}"


@dataclass(frozen=True, slots=True, kw_only=True)
class OperationView:
    """An operation as it is stored; every `*_at` is database microseconds, UTC. `node` None: it is gone."""

    uuid: str
    kind: OperationKind
    state: OperationState
    instance_uuid: str
    namespace: str
    node_id: int
    node: str | None
    step: str
    attempts: int
    attempts_max: int
    lease_owner: str | None
    lease_number: int
    lease_expires_at: int | None
    next_attempt_at: int
    error: str | None
    created_at: int
    updated_at: int
    finished_at: int | None
    progress: str

    @property
    def forced(self) -> bool:
        """Whether this is a stop that does not ask the guest."""
        return self.kind is OperationKind.STOP and self.step == FORCED


@dataclass(frozen=True, slots=True, kw_only=True)
class LeasedOperation:
    """An operation in the hands of one worker. `number` is the fence: each write under it repeats it.

    `step` is how far an earlier attempt had come (of a stop: whether it is `FORCED`), `attempts` counts this one.
    The fields after `number` are read with the lease to save round trips: `charged_node_id` holds the instance's
    charge, and `others` counts its other unfinished operations.
    """

    uuid: str
    kind: OperationKind
    instance_uuid: str
    namespace: str
    node_id: int
    node: str | None
    step: str
    attempts: int
    attempts_max: int
    owner: str
    number: int
    node_state: str | None
    node_scheduling: str | None
    charged_node_id: int | None
    others: int


@dataclass(frozen=True, slots=True)
class NewOperation:
    """An operation to be planned. `known` are the unfinished ones of its instance that it was planned after.

    Another one by then makes the plan outdated; None: it does not matter.
    """

    uuid: str
    kind: OperationKind
    instance_uuid: str
    namespace: str
    node_id: int
    step: str = ""
    attempts_max: int = ATTEMPTS_MAX
    delay_seconds: float = 0
    known: Collection[str] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class OperationChange:
    """How an attempt ends. With its lease lost, nothing of the plan is written.

    PENDING: due again in `retry_seconds`, at another node's worker if `node_id` names one; not while its step is
    `unless_step`. `counted` False gives the attempt back: nothing was tried, the operation only waits for something.
    """

    leased: LeasedOperation
    state: OperationState = OperationState.DONE
    error: str | None = None
    node_id: int | None = None
    step: str | None = None
    unless_step: str | None = None
    retry_seconds: float = 0
    counted: bool = True


@dataclass(frozen=True, slots=True)
class Ending:
    """The end of an operation that no worker holds; `overtakes`: also of one that may go on unharmed in its hands."""

    uuid: str
    reason: str
    overtakes: bool = False
    on_node: int | None = None


@dataclass(frozen=True, slots=True)
class Retrying:
    """A failed operation begins again, unless a worker has leased it since `lease_number`."""

    uuid: str
    lease_number: int


@dataclass(frozen=True, slots=True)
class Cancelling:
    """The workers of a migration are to end it; not once its guest has left the source."""

    uuid: str


_INTO = """INSERT INTO operations (uuid, kind, state, instance_uuid, namespace, node_id, step, attempts_max,
    next_attempt_at, created_at, updated_at)"""
_VALUES = (
    """:uuid, :kind, 'pending', :instance, :namespace, :node_id, :step, :attempts_max, {now} + :delay, {now}, {now}"""
)
_INSERT = Insert(f"{_INTO} VALUES ({_VALUES})")
# Its instance's row is held by then, so that of two at once the second finds the first one's operation.
_INSERT_AFTER = Sql(
    f"""{_INTO} SELECT {_VALUES} FROM instances WHERE uuid = :instance AND NOT EXISTS (
        SELECT 1 FROM operations o
        WHERE o.instance_uuid = :instance AND o.state IN ('pending', 'running') AND o.kind <> 'clean'
            AND INSTR(:known, o.uuid) = 0)"""
)
_DUE = "((state = 'pending' AND next_attempt_at <= {now}) OR (state = 'running' AND lease_expires_at < {now}))"
_LEASE = Sql(
    f"""UPDATE operations SET state = 'running', attempts = attempts + 1, lease_number = lease_number + 1,
    step = CASE WHEN kind = 'delete' AND step = '' THEN 'hypervisor_delete' ELSE step END,
    lease_owner = :owner, lease_expires_at = {{now}} + :lease, updated_at = {{now}}
    WHERE uuid = :uuid AND {_DUE} AND (:node = '' OR node_id = (SELECT id FROM nodes WHERE name = :node))"""
)
_MINE = "WHERE uuid = :uuid AND lease_number = :number AND state = 'running'"
_HEARTBEAT = Sql(f"UPDATE operations SET lease_expires_at = {{now}} + :lease {_MINE}")
_STEP = Sql(f"UPDATE operations SET step = :step, lease_expires_at = {{now}} + :lease, updated_at = {{now}} {_MINE}")
_PROGRESS = Sql(f"UPDATE operations SET progress = :progress, lease_expires_at = {{now}} + :lease {_MINE}")
_FREE = "lease_owner = NULL, lease_expires_at = NULL, progress = '', updated_at = {now}"
_CHANGE = Sql(
    f"""UPDATE operations SET state = :state, error = :error, attempts = attempts - :uncounted,
    node_id = COALESCE(:node_id, node_id), step = COALESCE(:step, step),
    next_attempt_at = CASE WHEN :state = 'pending' THEN {{now}} + :delay ELSE next_attempt_at END,
    finished_at = CASE WHEN :state = 'pending' THEN NULL ELSE {{now}} END, {_FREE} {_MINE}
    AND (:unless_step IS NULL OR step <> :unless_step)"""
)
_GET = Sql(f"{_FROM} WHERE o.uuid = :uuid")
_LEASED = WideSelect(
    (
        *("o.uuid", "kind", "instance_uuid", "namespace", "node_id", "n.name AS node", "step", "attempts"),
        *("attempts_max", "lease_owner AS owner", "lease_number AS number"),
        *("n.state AS node_state", "n.scheduling AS node_scheduling"),
        (
            "(SELECT c.node_id FROM charges c WHERE c.instance_uuid = o.instance_uuid AND c.role = 'primary')"
            " AS charged_node_id"
        ),
        (
            "(SELECT COUNT(*) FROM operations p WHERE p.instance_uuid = o.instance_uuid AND p.uuid <> o.uuid"
            " AND p.finished_at IS NULL) AS others"
        ),
    ),
    f"{_TABLES} WHERE o.uuid = :uuid",
)
_PENDING_DUE = Sql(
    f"""{_FROM} WHERE o.state = 'pending' AND o.next_attempt_at <= {{now}} - :grace AND o.uuid > :after
    ORDER BY o.uuid LIMIT :limit"""
)
_WAITING = SqlOfLists("""
    SELECT node_id, COUNT(*) AS waiting FROM operations
    WHERE node_id IN ({nodes}) AND state = 'pending' AND next_attempt_at <= {now} GROUP BY node_id
""")
_EXPIRED = Sql(
    f"""{_FROM} WHERE o.state = 'running' AND o.lease_expires_at < {{now}} AND o.uuid > :after
    ORDER BY o.uuid LIMIT :limit"""
)
_RETRY = Sql(
    f"""UPDATE operations SET state = 'pending', attempts = 0, next_attempt_at = {{now}}, finished_at = NULL, {_FREE}
    WHERE uuid = :uuid AND state = 'failed' AND lease_number = :number"""
)
_LOCK = Sql("SELECT state FROM operations WHERE uuid = :uuid {for_update}")
_WITHOUT_LEASE = "(state = 'pending' OR (state = 'running' AND lease_expires_at < {now}))"
# The number counts up: whoever still believes to hold the lease is fenced off.
_CANCELLED = f"""UPDATE operations SET state = 'cancelled', lease_number = lease_number + 1, error = :error,
    finished_at = {{now}}, {_FREE} WHERE uuid = :uuid AND node_id = COALESCE(:on_node, node_id)"""
_CANCEL = Sql(f"{_CANCELLED} AND {_WITHOUT_LEASE}")
_OVERTAKE = Sql(f"{_CANCELLED} AND state IN ('pending', 'running')")
_CANCEL_MIGRATION = Sql("""
    UPDATE operations SET step = 'cancel', next_attempt_at = {now}, updated_at = {now}
    WHERE uuid = :uuid AND kind = 'migrate' AND state IN ('pending', 'running') AND step <> 'settle'
""")
_OPEN = """WHERE o.instance_uuid = :instance AND o.state IN ('pending', 'running') AND o.kind <> 'clean'
    ORDER BY o.created_at, o.uuid"""
_UNFINISHED = WideSelect(_COLUMNS.split(","), f"{_TABLES} {_OPEN}")
_NEXT = WideSelect(
    ("uuid AS operation_uuid", "node_id", "lease_number AS number"), f"FROM operations o {_OPEN} LIMIT 1"
)
_CHARGED = Sql("SELECT node_id FROM charges WHERE instance_uuid = :instance AND role = 'primary'")


def insert(target: Connection | Batch, new: NewOperation) -> None:
    """Add a pending operation, in the transaction that admits or deletes what it is for."""
    (_INSERT if new.known is None else _INSERT_AFTER).into(
        target,
        uuid=new.uuid,
        kind=str(new.kind),
        instance=new.instance_uuid,
        namespace=new.namespace,
        node_id=new.node_id,
        step=new.step,
        attempts_max=new.attempts_max,
        delay=_microseconds(new.delay_seconds),
        known=" ".join(new.known or ()),
    )


def change(target: Connection | Batch, wanted: OperationChange | Ending | Cancelling | Retrying) -> None:
    """Change an operation; the statement matches nothing when its worker has lost the lease, or it has ended."""
    if isinstance(wanted, Cancelling):
        _CANCEL_MIGRATION.into(target, uuid=wanted.uuid)
        return
    if isinstance(wanted, Retrying):
        _RETRY.into(target, uuid=wanted.uuid, number=wanted.lease_number)
        return
    if isinstance(wanted, Ending):
        statement = _OVERTAKE if wanted.overtakes else _CANCEL
        statement.into(target, uuid=wanted.uuid, on_node=wanted.on_node, error=wanted.reason[:ERROR_CHARACTERS_MAX])
        return
    _CHANGE.into(
        target,
        uuid=wanted.leased.uuid,
        number=wanted.leased.number,
        state=str(wanted.state),
        error=None if wanted.error is None else wanted.error[:ERROR_CHARACTERS_MAX],
        node_id=wanted.node_id,
        step=wanted.step,
        unless_step=wanted.unless_step,
        delay=_microseconds(wanted.retry_seconds),
        uncounted=0 if wanted.counted else 1,
    )


def lease(db: Database, uuid: str, owner: str, seconds: float, *, node: str = "") -> LeasedOperation | None:
    """Take the operation for `seconds`; None when it is done, not due yet, or another worker's lease is alive.

    With `node`, only an operation of that node is taken: a late wake-up may name one that has moved on.
    When the answer of the commit is lost, the lease stands without a holder and runs out by itself.
    """

    def take(conn: Connection) -> LeasedOperation | None:
        batch = Batch(conn)
        _LEASE.into(batch, uuid=uuid, owner=owner, node=node, lease=_microseconds(seconds))
        _LEASED.into(batch, uuid=uuid)
        taken, found = batch.commit()
        if not taken.matched or found.row is None:
            return None
        row = _LEASED.decode(found.row[0])
        return LeasedOperation(**{**row, "kind": OperationKind(row["kind"])})

    return db.unit(take)


def heartbeat(db: Database, leased: LeasedOperation, seconds: float) -> bool:
    """Extend the lease; False when it is another's by now."""
    return _renew(db, _HEARTBEAT, leased, seconds)


def step(db: Database, leased: LeasedOperation, name: str, seconds: float) -> bool:
    """Write down that the attempt reached `name`, and extend the lease; False when it is another's by now."""
    return _renew(db, _STEP, leased, seconds, step=name)


def progress(db: Database, leased: LeasedOperation, text: str, seconds: float) -> bool:
    """Write down for people how far the attempt is, and extend the lease; False when it is another's by now."""
    return _renew(db, _PROGRESS, leased, seconds, progress=text[:PROGRESS_CHARACTERS_MAX])


def _renew(db: Database, statement: Sql, leased: LeasedOperation, seconds: float, **values: str) -> bool:
    def work(conn: Connection) -> bool:
        batch = Batch(conn)
        statement.into(batch, values, uuid=leased.uuid, number=leased.number, lease=_microseconds(seconds))
        return batch.commit()[0].matched > 0

    return db.unit(work)


def due(db: Database, limit: int, *, after: str = "", grace_seconds: float = 0) -> list[OperationView]:
    """What nobody is working on although it is due, by uuid from `after` on: at most `limit`.

    Work that has been due for less than `grace_seconds` is left out: its own wake-up is on the way.
    """
    binds = {"after": after, "limit": limit, "grace": _microseconds(grace_seconds)}
    with db.read() as conn:
        found = [_view(row) for sql in (_PENDING_DUE, _EXPIRED) for row in sql.run(conn, binds).mappings()]
    return sorted(found, key=lambda operation: operation.uuid)[:limit]


def waiting(db: Database, node_ids: Collection[int]) -> dict[int, int]:
    """How many operations of each of these nodes are due and in no worker's hands."""
    counts = dict.fromkeys(node_ids, 0)
    if not counts:
        return counts
    with db.read() as conn:
        return counts | {int(row.node_id): int(row.waiting) for row in _WAITING.run(conn, {"nodes": node_ids})}


def get(db: Database, uuid: str) -> OperationView | None:
    """The operation as it is stored, or None."""
    with db.read() as conn:
        row = _GET.run(conn, uuid=uuid).mappings().first()
    return None if row is None else _view(row)


def is_written(conn: Connection, uuid: str) -> bool:
    """Whether an operation exists; waits for a transaction that is still writing it."""
    return _LOCK.run(conn, uuid=uuid).first() is not None


def unfinished(conn: Connection, instance_uuid: str) -> list[OperationView]:
    """The operations on an instance that have not ended, in the order in which they are carried out.

    A CLEAN is none of them: it touches only what the instance has left.
    """
    return [_view(row) for row in _UNFINISHED.all(conn, instance=instance_uuid)]


def next_of(db: Database, instance_uuid: str) -> list[dict[str, Any]]:
    """Return the fields of a wake-up for the first of `unfinished`; empty if there is none."""
    with db.read() as conn:
        return _NEXT.all(conn, instance=instance_uuid)


def charged_node(conn: Connection, instance_uuid: str) -> int | None:
    """The node that holds the instance's own charge; None when it holds none (any more)."""
    row = _CHARGED.run(conn, instance=instance_uuid).first()
    return None if row is None else int(row.node_id)


def listing(
    db: Database,
    limit: int,
    *,
    namespace: str | None = None,
    state: OperationState | None = None,
    instance: str | None = None,
    node: str | None = None,
    before: tuple[int, str] | None = None,
) -> list[OperationView]:
    """Operations, newest first. `before` is the `(created_at, uuid)` of the last one seen."""
    wanted: dict[str, Any] = {"namespace": namespace, "state": state and str(state), "instance_uuid": instance}
    clauses = [f"o.{name} = :{name}" for name, value in wanted.items() if value is not None]
    binds: dict[str, Any] = {name: value for name, value in wanted.items() if value is not None}
    if node is not None:
        clauses.append("n.name = :node")
        binds["node"] = node
    if before is not None:
        clauses.append("(o.created_at < :at OR (o.created_at = :at AND o.uuid < :last))")
        binds |= {"at": before[0], "last": before[1]}
    where = f"WHERE {' AND '.join(clauses)}" if clauses else ""
    sql = Sql(f"{_FROM} {where} ORDER BY o.created_at DESC, o.uuid DESC LIMIT :limit")
    with db.read() as conn:
        return [_view(row) for row in sql.run(conn, binds, limit=limit).mappings()]


def _view(row: Any) -> OperationView:
    values = dict(row)
    return OperationView(
        **{**values, "kind": OperationKind(values["kind"]), "state": OperationState(values["state"])},
    )


def _microseconds(seconds: float) -> int:
    return round(seconds * MICROSECONDS)
