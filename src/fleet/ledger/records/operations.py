"""Operations: durable records of work for a node. The row is authoritative; the queue only wakes the worker.

Taking the lease increments `lease_number`, and every later write must match that number. So a worker that has lost its
lease cannot write. All times come from the database's clock.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Self

from sqlalchemy import Connection

from fleet.ledger.capacity.charges import holdings_of
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import (
    Batch,
    Insert,
    Record,
    Source,
    Sql,
    WideSelect,
    from_row,
    newest_of_states,
    to_json,
)
from fleet.ledger.records import reached
from fleet.ledger.records.queue.queue_order import END_OF_QUEUE
from fleet.model.access.actor import ACTOR_CHARACTERS_MAX, Actor
from fleet.model.access.reach import Reach
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.operations.operation import REPLACING_STEP, RESTORE_IN_DOUBT, LeasedOperation, OperationView
from fleet.model.operations.operation_params import ForkParams, PowerParams
from fleet.model.operations.waits import DiskWait
from fleet.model.storage.storage_pools import pool_of

ERROR_CHARACTERS_MAX = 2000
PROGRESS_CHARACTERS_MAX = 255
ATTEMPTS_MAX = 5
LATE_CREATE_SECONDS = 30  # too short to create a guest, move it, and restore the database
WAITING_PER_NAMESPACE_MAX = 8  # so that one tenant cannot fill the queue that closes a node

_COLUMNS = """o.uuid, kind, instance_uuid, namespace, node_id, n.name AS node, step, attempts, attempts_max,
    deadline_at, requested_by"""
_DOCUMENTS = ("o.params",)
_VIEW = f"""{_COLUMNS}, o.state, lease_owner, lease_number, lease_expires_at, next_attempt_at, error, progress,
    created_at, o.updated_at, finished_at, cancel_requested_at, waits_for"""
_LEASED = f"""{_COLUMNS}, lease_owner AS owner, lease_number AS number,
    n.state AS node_state, n.scheduling AS node_scheduling, cancel_requested_at,
    (SELECT c.node_id FROM charges c WHERE c.instance_uuid = o.instance_uuid AND c.role = 'primary') AS charged_node_id,
    (SELECT i.revision FROM instances i WHERE i.uuid = o.instance_uuid) AS revision,
    (o.kind = 'create' AND n.backend <> 'simulated' AND EXISTS (SELECT 1 FROM instances i
        WHERE i.uuid = o.instance_uuid AND i.created_at <= {{now}} - {LATE_CREATE_SECONDS} * 1000000))
        AS is_late_create,
    (SELECT COUNT(*) FROM operations p
        WHERE p.instance_uuid = o.instance_uuid AND p.uuid <> o.uuid AND p.finished_at IS NULL) AS others"""
_HOLDINGS = """(SELECT c.holdings FROM charges c
    WHERE c.instance_uuid = o.instance_uuid AND c.node_id = o.node_id LIMIT 1) AS holdings"""
_FROM = "FROM operations o LEFT JOIN nodes n ON n.id = o.node_id"
_OPEN = "o.instance_uuid = :instance_uuid AND o.state IN ('pending', 'running') AND o.kind <> 'clean'"
_QUEUED = f"WHERE {_OPEN} ORDER BY o.created_at, o.uuid"
_PAGE = f"SELECT {_VIEW}, params {_FROM} WHERE o.uuid > :after"

GET = WideSelect(_VIEW, f"{_FROM} WHERE o.uuid = :uuid", _DOCUMENTS)
LEASED = WideSelect(_LEASED, f"{_FROM} WHERE o.uuid = :uuid AND o.state = 'running'", (*_DOCUMENTS, _HOLDINGS))
UNFINISHED = WideSelect(_VIEW, f"{_FROM} {_QUEUED}", _DOCUMENTS)
NEXT = WideSelect("uuid AS operation_uuid, node_id, lease_number AS number", f"FROM operations o {_QUEUED} LIMIT 1")
_HAS_TO_WAIT = """EXISTS (SELECT 1 FROM operations earlier
    WHERE earlier.instance_uuid = o.instance_uuid AND earlier.finished_at IS NULL AND earlier.kind <> 'clean'
        AND (earlier.created_at < o.created_at OR (earlier.created_at = o.created_at AND earlier.uuid < o.uuid)))"""
# A waiting migration is still woken: a task withdraws one whose destination has stopped taking it.
DUE = Sql(f"""
    {_PAGE} AND o.state = 'pending' AND next_attempt_at <= {{now}} - :grace_us
        AND NOT (kind IN ('start', 'stop', 'reboot') AND cancel_requested_at IS NULL AND {_HAS_TO_WAIT})
    ORDER BY o.uuid LIMIT :limit
""")
EXPIRED = Sql(_PAGE + " AND o.state = 'running' AND lease_expires_at < {now} ORDER BY o.uuid LIMIT :limit")
NEVER_BEGUN = Sql(_PAGE + " AND o.state = 'pending' AND lease_number = 0 AND deadline_at < {now} LIMIT :limit")
INTERRUPTED = Sql("""
    SELECT o.kind, o.step, o.state, o.error, o.node_id, o.cancel_requested_at, o.deadline_at < {now} AS is_overdue,
        i.state = 'deleting' AS is_deleting,
        (SELECT COUNT(*) FROM operations other WHERE other.instance_uuid = o.instance_uuid AND other.uuid <> o.uuid
            AND other.finished_at IS NULL AND other.kind <> 'clean') AS others
    FROM operations o LEFT JOIN instances i ON i.uuid = o.instance_uuid WHERE o.uuid = :uuid
""")
OPEN = Sql(f"{_PAGE} AND instance_uuid = :instance AND finished_at IS NULL ORDER BY created_at, o.uuid")
_MATCHES = f"""
    {reached.within("namespace", "o.instance_uuid")} [AND o.state = :state] [AND o.instance_uuid = :instance]
    [AND node_id = (SELECT id FROM nodes WHERE name = :node)]
    [AND (created_at < :at OR (created_at = :at AND o.uuid < :uuid))]
"""
_NEWEST_FIRST = "ORDER BY created_at DESC, o.uuid DESC LIMIT :limit"
# Lists name their index. MariaDB would choose by estimates, and a wrong choice sorts the table.
_LIST = f"""SELECT {_VIEW}, params FROM operations o FORCE INDEX (#) LEFT JOIN nodes n ON n.id = o.node_id
    WHERE 1 = 1 [AND o.uuid IN :uuids] {_MATCHES} {_NEWEST_FIRST}"""
LIST_AMONG = Sql(_LIST.replace("#", "PRIMARY"))
LIST_OF_INSTANCE = Sql(_LIST.replace("#", "ix_operations_instance_uuid"))
LIST_OF_NODE = Sql(_LIST.replace("#", "ix_operations_node_id_state"))
LIST_OF_NAMESPACE = Sql(_LIST.replace("#", "ix_operations_namespace_created_at"))
LIST_OF_NAMESPACE_IN_STATE = Sql(_LIST.replace("#", "ix_operations_namespace_state_created_at"))
LIST_IN_STATE = Sql(_LIST.replace("#", "ix_operations_state_created_at"))
_page_of_tag = partial(
    reached.PageOfTag,
    "operations",
    f"SELECT {_VIEW}, params {_FROM} WHERE o.uuid IN # ORDER BY created_at DESC, o.uuid DESC",
    alias="o",
    by_instance="operations o FORCE INDEX (ix_operations_instance_uuid)",
    matches=_MATCHES,
)
OF_TAG = _page_of_tag(by_namespace="operations o FORCE INDEX (ix_operations_namespace_created_at)")
OF_TAG_IN_STATE = _page_of_tag(by_namespace="operations o FORCE INDEX (ix_operations_namespace_state_created_at)")
NEWEST = newest_of_states(
    f"""SELECT o.uuid, created_at AS at FROM operations o FORCE INDEX (ix_operations_state_created_at)
        WHERE o.state = '#' {_MATCHES} {_NEWEST_FIRST}""",
    tuple(map(str, OperationState)),
)
# An operation that was leased without using an attempt has been put back to wait, for example for a fork.
STARTABLE = Sql(f"""
    SELECT node_id, COUNT(*) AS jobs FROM operations o
    WHERE node_id IN :nodes AND state = 'pending' AND next_attempt_at <= {{now}} AND (lease_number = 0 OR attempts > 0)
        AND (kind IN ('delete', 'clean') OR NOT {_HAS_TO_WAIT})
    GROUP BY node_id, namespace
""")
OPEN_ON = Sql(f"{_PAGE} AND node_id = :node_id AND o.state IN ('pending', 'running') AND kind = :kind")
SHUTDOWNS_ON = Sql(f"""
    {_PAGE} AND n.name = :node AND kind IN ('stop', 'reboot') AND (finished_at IS NULL OR finished_at >= :since)
""")
POWER_CUTS = Sql(f"""
    {_PAGE} AND o.state = 'done' AND created_at BETWEEN :since AND :until AND kind = 'stop'
        AND JSON_EXTRACT(params, '{PowerParams.path("power_cut")}') IS NOT NULL
    ORDER BY created_at
""")
RUNNING_BEFORE = Sql("""
    SELECT COUNT(*) FROM operations mine
    JOIN operations o ON o.node_id = mine.node_id AND o.state = 'running' AND o.kind = mine.kind
    WHERE mine.uuid = :uuid AND o.lease_expires_at >= {now}
        AND (o.created_at < mine.created_at OR (o.created_at = mine.created_at AND o.uuid < mine.uuid))
""")
LOCK = Sql("SELECT state FROM operations WHERE uuid = :uuid {for_update}")
CHARGED = Sql("SELECT node_id FROM charges WHERE instance_uuid = :instance_uuid AND role = 'primary'")

_INTO = """INSERT INTO operations (uuid, kind, state, instance_uuid, namespace, node_id, step, attempts_max,
    requested_by, params, next_attempt_at, updated_at, created_at, deadline_at)"""
_VALUES = """:uuid, :kind, 'pending', :instance_uuid, :namespace, :node_id, :step, :attempts_max,
    :by, :params, {now} + :delay_us, {now}"""
# The first of a queue need not look for its end, so a batch of creates is one statement.
INSERT_FIRST = Insert(f"{_INTO} VALUES ({_VALUES}, {{now}}, {{now}} + :deadline_us)")
_APPEND = f"{_INTO} SELECT {_VALUES}, place.at, place.at + :deadline_us FROM ({END_OF_QUEUE}) place"
APPEND = Sql(_APPEND)
# The plan has locked the instance, so the second of two concurrent requests sees the operation of the first.
APPEND_TO_KNOWN = Sql(f"""
    {_APPEND} JOIN instances i ON i.uuid = :instance_uuid
    WHERE NOT EXISTS (SELECT 1 FROM operations o WHERE {_OPEN} AND INSTR(:known, o.uuid) = 0)
""")
LEASE = Sql("""
    UPDATE operations SET state = 'running', attempts = attempts + 1, lease_number = lease_number + 1,
        step = CASE WHEN kind = 'delete' AND step = '' THEN 'hypervisor_delete' ELSE step END,
        lease_owner = :owner, lease_expires_at = {now} + :lease_us, updated_at = {now}
    WHERE uuid = :uuid [AND node_id = (SELECT id FROM nodes WHERE name = :node)]
        AND ((state = 'pending' AND next_attempt_at <= {now}) OR (state = 'running' AND lease_expires_at < {now}))
""")
_HELD = "WHERE uuid = :uuid AND lease_number = :number AND state = 'running'"
RENEW = Sql(f"""
    UPDATE operations SET [step = :step, updated_at = {{now}},] [progress = :text,]
        lease_expires_at = {{now}} + :lease_us {_HELD}
""")
NOTE_FAILURE = Sql(f"""
    UPDATE operations SET progress = :text, failed_lease = :number {_HELD} AND COALESCE(failed_lease, 0) <> :number
""")
_END_LEASE = "UPDATE operations SET lease_owner = NULL, lease_expires_at = NULL, progress = '', updated_at = {now}"
CHANGE = Sql(f"""
    {_END_LEASE}, state = :state, error = :error, waits_for = :waits_for, attempts = attempts - :uncounted,
        [node_id = :node_id,] [step = :step,]
        next_attempt_at = CASE WHEN :state = 'pending' THEN {{now}} + :delay_us ELSE next_attempt_at END,
        finished_at = CASE WHEN :state = 'pending' THEN NULL ELSE {{now}} END
    {_HELD} [AND step <> :unless_step]
""")
_RETRIED_AT = "{greatest}({now}, :end_of_queue_us)"
# `created_at` is the place in the instance's queue, so a retry goes to its end. MariaDB assigns from left to right.
RETRY = Sql(f"""
    {_END_LEASE}, state = 'pending', attempts = 0, next_attempt_at = {{now}}, finished_at = NULL,
        cancel_requested_at = NULL, deadline_at = {_RETRIED_AT} + (deadline_at - created_at), created_at = {_RETRIED_AT}
    WHERE uuid = :uuid AND state = 'failed' AND lease_number = :lease_number
""")
# A restore can reach the step at which it swaps the disks until this very statement, so only the row can decide.
END = Sql(f"""
    {_END_LEASE}, state = :state, lease_number = lease_number + 1, finished_at = {{now}}, waits_for = :waits_for,
        error = CASE WHEN kind = 'restore' AND step = '{REPLACING_STEP}' THEN :error_in_doubt ELSE :error END,
        cancel_requested_at = CASE WHEN :by_operator = 1 THEN COALESCE(cancel_requested_at, {{now}})
            ELSE cancel_requested_at END
    WHERE uuid = :uuid [AND node_id = :on_node] [AND lease_number = :lease_number] [AND step = :at_step]
        AND (state = 'pending' OR (state = 'running' AND (:overtakes = 1 OR lease_expires_at < {{now}})))
""")
HAND_OVER = Sql(f"""
    {_END_LEASE}, state = 'pending', lease_number = lease_number + 1, next_attempt_at = {{now}},
        [step = :step,] node_id = :node_id, waits_for = NULL
    WHERE uuid = :uuid AND state IN ('pending', 'running') AND node_id = :on_node AND lease_number = :lease_number
""")
SET_PARAMS = Sql("UPDATE operations SET params = :params WHERE uuid = :uuid")
MERGE_PARAMS = Sql("""
    UPDATE operations SET params = {merge_patch}(COALESCE(params, JSON_OBJECT()), :params) WHERE uuid = :uuid
""")
# The hand-over in `migrate.prepared` looks for the cancel of a migration in its step.
REQUEST_CANCEL = Sql("""
    UPDATE operations SET cancel_requested_at = COALESCE(cancel_requested_at, {now}),
        step = CASE WHEN kind = 'migrate' THEN 'cancel' ELSE step END, next_attempt_at = {now}, updated_at = {now}
    WHERE uuid = :uuid [AND node_id = :on_node] AND state IN ('pending', 'running') AND step <> 'settle'
""")


@dataclass(frozen=True)
class NewOperation:
    uuid: str
    kind: OperationKind
    instance_uuid: str
    namespace: str
    node_id: int
    step: str = ""
    attempts_max: int = ATTEMPTS_MAX
    delay_seconds: float = 0
    known: Collection[str] | None = None  # if given, any other unfinished operation makes the plan outdated
    params: Mapping[str, Any] | None = None  # from its type in `model/operations/operation_params.py`
    deadline_seconds: float | None = None  # if given, the handler must check `HeldOperation.interruption`
    is_first: bool = False  # its queue was empty, and a later request makes the plan outdated
    by: Actor = field(kw_only=True)


@dataclass(frozen=True, kw_only=True)
class OperationChange:
    """The end of an attempt. The plan is outdated if the lease is lost, or if the step is `unless_step`."""

    leased: LeasedOperation
    state: OperationState = OperationState.DONE
    error: str | None = None
    node_id: int | None = None  # hands the operation to another node
    step: str | None = None
    unless_step: str | None = None
    retry_seconds: float = 0  # with the state PENDING
    counted: bool = True  # False: the operation only waits, and does not use up an attempt
    waits_for: DiskWait | None = None


@dataclass(frozen=True)
class Ending:
    """Cancels an operation that no worker holds; with `overtakes`, also one that a worker holds."""

    uuid: str
    reason: str
    overtakes: bool = False
    on_node: int | None = None
    lease_number: int | None = None  # if given, a later lease makes the plan outdated
    state: OperationState = OperationState.CANCELLED
    at_step: str | None = None
    by_operator: bool = False
    optional: bool = False  # write the rest of the plan even if the operation does not end
    waits_for: str | None = None  # the `DiskWait` in which a task withdraws it


@dataclass(frozen=True, kw_only=True)
class Handover:
    """Takes an operation from a node that is gone. It keeps its place in the instance's queue."""

    uuid: str
    on_node: int
    lease_number: int  # a later lease makes the plan outdated
    node_id: int
    step: str | None = None

    @classmethod
    def of(cls, operation: OperationView, node_id: int, step: str | None = None) -> Self:
        return cls(
            uuid=operation.uuid,
            on_node=operation.node_id,
            lease_number=operation.lease_number,
            node_id=node_id,
            step=step,
        )


@dataclass(frozen=True)
class Retrying:
    """Restarts a failed operation, unless a worker has leased it since `lease_number`."""

    uuid: str
    lease_number: int
    end_of_queue_us: int = 0


@dataclass(frozen=True)
class CancelRequest:
    """Asks the worker to undo and end an operation. A migration whose guest has left makes the plan outdated."""

    uuid: str
    on_node: int | None = None


@dataclass(frozen=True)
class NewParams:
    """Replaces the parameters of an operation, in any state."""

    uuid: str
    params: Mapping[str, Any]
    keeps_others: bool = False  # also those that were added since the caller read them


OperationUpdate = OperationChange | Ending | Handover | CancelRequest | Retrying | NewParams


@dataclass(frozen=True, slots=True, kw_only=True)
class Circumstances:
    """The facts that can make a worker end an operation early."""

    kind: OperationKind
    step: str
    state: OperationState
    error: str | None
    node_id: int
    cancel_requested_at: int | None
    is_overdue: bool
    is_deleting: bool  # its instance
    others: int  # the number of the instance's other operations in the queue


def insert(target: Connection | Batch, new: NewOperation) -> None:
    if new.known is not None:
        statement = APPEND_TO_KNOWN
    elif new.is_first or new.kind is OperationKind.CREATE:
        statement = INSERT_FIRST
    else:
        statement = APPEND
    source = ForkParams.of(new.params).source if new.kind is OperationKind.FORK and new.params else new.instance_uuid
    params = None if new.params is None else to_json(new.params)
    deadline_us = None if new.deadline_seconds is None else round(new.deadline_seconds * 1e6)
    values = {**vars(new), "params": params, "deadline_us": deadline_us, "source": source}
    values["by"] = new.by[:ACTOR_CHARACTERS_MAX]
    statement.into(target, values, delay_us=round(new.delay_seconds * 1e6), known=" ".join(new.known or ()))


def change(target: Connection | Batch, wanted: OperationUpdate) -> None:
    match wanted:
        case CancelRequest():
            REQUEST_CANCEL.into(target, vars(wanted))
        case Handover():
            HAND_OVER.into(target, vars(wanted))
        case Retrying():
            RETRY.into(target, vars(wanted))
        case NewParams():
            statement = MERGE_PARAMS if wanted.keeps_others else SET_PARAMS
            statement.into(target, uuid=wanted.uuid, params=to_json(wanted.params))
        case Ending():
            in_doubt = f"{wanted.reason}; {RESTORE_IN_DOUBT}"[:ERROR_CHARACTERS_MAX]
            END.into(target, vars(wanted), error=wanted.reason[:ERROR_CHARACTERS_MAX], error_in_doubt=in_doubt)
        case OperationChange(leased=leased, error=error):
            values = {**vars(wanted), "uuid": leased.uuid, "number": leased.number, "uncounted": not wanted.counted}
            delay_us = round(wanted.retry_seconds * 1e6)
            CHANGE.into(target, values, error=error and error[:ERROR_CHARACTERS_MAX], delay_us=delay_us)


def lease(db: Database, uuid: str, owner: str, seconds: float, *, node: str = "") -> LeasedOperation | None:
    """Take an operation. Return None if it is finished, not due, leased, or no longer belongs to `node`.

    If the reply to COMMIT is lost, the lease has no holder and expires.
    """

    def take(conn: Connection) -> LeasedOperation | None:
        batch = Batch(conn)
        LEASE.into(batch, uuid=uuid, owner=owner, node=node or None, lease_us=round(seconds * 1e6))
        LEASED.into(batch, uuid=uuid)
        taken, found = batch.commit()
        return _leased_of(LEASED.decode(*found.row)) if taken.matched and found.row else None

    return db.unit(take)


def held(db: Database, uuid: str, number: int) -> LeasedOperation | None:
    """Return a running operation if its lease still has this number."""
    return next((_leased_of(row) for row in LEASED.all(db, uuid=uuid) if row["number"] == number), None)


def _leased_of(row: Record) -> LeasedOperation:
    pools = (pool_of(holding.name) for holding in holdings_of(row["holdings"]))
    return from_row(LeasedOperation, row, pools=tuple(filter(None, pools)), revision=row["revision"] or 0)


def heartbeat(
    db: Database, leased: LeasedOperation, seconds: float, *, step: str | None = None, text: str | None = None
) -> bool:
    """Extend the lease, and store a step or a progress text. Return False if the lease is lost."""

    def renew(conn: Connection) -> bool:
        batch = Batch(conn)
        RENEW.into(batch, uuid=leased.uuid, number=leased.number, lease_us=round(seconds * 1e6), step=step, text=text)
        return batch.commit()[0].matched > 0

    return db.unit(renew)


def note_failure(db: Database, leased: LeasedOperation) -> bool:
    """Record that the attempt has failed. Only the first call of an attempt returns True."""
    values = {"uuid": leased.uuid, "number": leased.number, "text": f"attempt {leased.attempts} failed"}
    return db.unit(lambda conn: NOTE_FAILURE.run(conn, values).rowcount > 0)


def due(db: Database, limit: int, *, after: str = "", grace_seconds: float = 0) -> list[OperationView]:
    """Return due operations that no worker holds, by uuid. During `grace_seconds` their first wake-up may arrive."""
    values = {"after": after, "limit": limit, "grace_us": round(grace_seconds * 1e6)}
    found = DUE.load(OperationView, db, **values) + EXPIRED.load(OperationView, db, **values)
    return sorted(found, key=lambda operation: operation.uuid)[:limit]


def circumstances(db: Database, uuid: str) -> Circumstances | None:
    return next(iter(INTERRUPTED.load(Circumstances, db, uuid=uuid)), None)


def never_begun(db: Database, limit: int) -> list[OperationView]:
    """Return operations that no worker took before their deadline."""
    return NEVER_BEGUN.load(OperationView, db, after="", limit=limit)


def waiting(db: Database, node_ids: Collection[int]) -> dict[int, int]:
    """Count the operations that could start now but wait for a worker, by node."""
    counts = dict.fromkeys(node_ids, 0)
    for row in STARTABLE.all(db, nodes=node_ids) if node_ids else ():
        counts[row["node_id"]] += min(row["jobs"], WAITING_PER_NAMESPACE_MAX)
    return counts


def get(db: Database, uuid: str) -> OperationView | None:
    return next(iter(GET.load(OperationView, db, uuid=uuid)), None)


def among(db: Database, uuids: Collection[str]) -> list[OperationView]:
    """Return them newest first."""
    unfiltered = dict.fromkeys(("state", "instance", "node", "at")) | reached.values_of(None)
    return LIST_AMONG.load(OperationView, db, **unfiltered, uuids=uuids, limit=len(uuids)) if uuids else []


def unfinished(source: Source, instance_uuid: str) -> list[OperationView]:
    """Return the open operations of an instance in the order in which they run. Clean-ups are not among them."""
    return UNFINISHED.load(OperationView, source, instance_uuid=instance_uuid)


def all_open(db: Database, instance_uuid: str) -> list[OperationView]:
    """Return `unfinished` together with the clean-ups."""
    return OPEN.load(OperationView, db, after="", instance=instance_uuid)


def open_on(db: Database, node_id: int, kind: OperationKind) -> list[OperationView]:
    return OPEN_ON.load(OperationView, db, after="", node_id=node_id, kind=kind)


def shutdowns_on(db: Database, node: str, since_us: int) -> list[OperationView]:
    """Return the stops and reboots that have been open at any time since then."""
    return SHUTDOWNS_ON.load(OperationView, db, after="", node=node, since=since_us)


def power_cuts(db: Database, since_us: int, until_us: int) -> list[OperationView]:
    """Return the graceful stops of that period that had to cut the power."""
    return POWER_CUTS.load(OperationView, db, after="", since=since_us, until=until_us)


def running_before(db: Database, leased: LeasedOperation) -> int:
    """Count the earlier operations of the same kind that a worker holds on the same node."""
    return int(RUNNING_BEFORE.scalar(db, uuid=leased.uuid))


def next_of(db: Database, instance_uuid: str) -> list[dict[str, Any]]:
    """Return the fields of a wake-up for the first of `unfinished`; empty if there is none."""
    return NEXT.all(db, instance_uuid=instance_uuid)


def charged_node(source: Source, instance_uuid: str) -> int | None:
    return next(iter(CHARGED.scalars(source, instance_uuid=instance_uuid)), None)


def listing(
    db: Database,
    limit: int,
    *,
    reach: Reach | None = None,
    state: OperationState | None = None,
    instance: str | None = None,
    node: str | None = None,
    before: tuple[int, str] | None = None,
) -> list[OperationView]:
    """Return operations, newest first. `before` is the `(created_at, uuid)` of the last one seen."""
    at, uuid = before or (None, None)
    values: dict[str, Any] = {"state": state, "instance": instance, "node": node, "uuids": None}
    values |= {"at": at, "uuid": uuid, "limit": limit, **reached.values_of(reach)}
    if instance is not None:
        statement = LIST_OF_INSTANCE
    elif node is not None:
        statement = LIST_OF_NODE
    elif values["reach_tag"] is not None:
        page = OF_TAG if state is None else OF_TAG_IN_STATE
        return [from_row(OperationView, row) for row in page.all(db, values)]
    elif reach is not None:
        statement = LIST_OF_NAMESPACE if state is None else LIST_OF_NAMESPACE_IN_STATE
    elif state is not None:
        statement = LIST_IN_STATE
    else:
        statement = LIST_AMONG
        values["uuids"] = NEWEST.scalars(db, **values)
    return statement.load(OperationView, db, **values)
