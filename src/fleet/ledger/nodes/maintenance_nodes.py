"""The nodes of the latest maintenance. They outlive its task, because a ready node must return even after a cancel.

A change names the state and the drain that it has read, so it cannot undo another change. These rows are locked after
nodes and tasks.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from sqlalchemy import Connection

from fleet.ledger.db.statements import Batch, Insert, Source, Sql, to_json
from fleet.ledger.nodes import drains, node_rows, returns, samples
from fleet.ledger.records import events
from fleet.ledger.records.task_state import displaced_guests, maintenance_guests, tasks
from fleet.model.access.actor import UNKNOWN, Actor
from fleet.model.errors import Conflict
from fleet.model.expected_values import Values
from fleet.model.nodes.node import Scheduling
from fleet.model.tasks.maintenance import IN_MAINTENANCE, IN_WAVE, MaintenanceState, Member
from fleet.model.tasks.task import DEADLINE_SECONDS, DEADLINE_SECONDS_MAX, Task, TaskState
from fleet.model.tasks.task_params import DrainParams, MaintenanceParams

_AS_READ = "node = :node AND task_id = :task_id AND state = :state [AND drain_id = :drain_id]"
LIST = Sql("SELECT * FROM maintenance_nodes WHERE state IN :states ORDER BY node")
GET = Sql("SELECT * FROM maintenance_nodes WHERE node = :node")
TASK_ID = Sql("SELECT task_id FROM maintenance_nodes ORDER BY node LIMIT 1")
ABANDONED = Sql("""
    SELECT m.* FROM maintenance_nodes m JOIN tasks t ON t.id = m.task_id
    WHERE m.state IN ('waiting', 'draining') AND t.state <> 'running'
""")
LOCK = Sql(f"SELECT reopens FROM maintenance_nodes WHERE {_AS_READ} {{for_update}}")
AUTHOR = Sql("SELECT started_by FROM tasks WHERE id = :id")
DELETE_ALL = Sql("DELETE FROM maintenance_nodes")
INSERT = Insert("""
    INSERT INTO maintenance_nodes (node, task_id, state, why, unmovable, state_at)
    VALUES (:node, :task_id, :state, :why, :unmovable, {now})
""")
SET_STATE = Sql(f"UPDATE maintenance_nodes SET state = :to, why = :why, state_at = {{now}} WHERE {_AS_READ}")
SET_WHY = Sql(f"UPDATE maintenance_nodes SET why = :why WHERE {_AS_READ}")
SET_WAVE = Sql("UPDATE maintenance_nodes SET wave = :wave, drain_id = :drain_id, reopens = :reopens WHERE node = :node")
SET_DRAIN = Sql(f"UPDATE maintenance_nodes SET drain_id = :new_id WHERE {_AS_READ}")
KEEP_CORDONED = Sql("UPDATE maintenance_nodes SET reopens = 0 WHERE node = :node")
DRAINED = Sql("SELECT node FROM maintenance_nodes WHERE task_id = :task_id AND drain_id IS NOT NULL")
ON_DRAINED = Sql("""
    SELECT i.uuid FROM instances i JOIN nodes n ON n.id = i.node_id JOIN maintenance_nodes m ON m.node = n.name
    WHERE i.uuid IN :uuids AND m.drain_id IS NOT NULL
""")
SET_ALL = Sql("UPDATE maintenance_nodes SET state = :to, why = :why, state_at = {now} WHERE state IN :states")
NODE_IDS = Sql("SELECT id FROM nodes WHERE name IN :names ORDER BY id")
# One statement, so that a start which ends meanwhile is seen in one of its halves.
ACTIVE_GUESTS = Sql("""
    SELECT i.name FROM charges c JOIN instances i ON i.uuid = c.instance_uuid
    WHERE c.node_id = :node_id AND (i.state = 'running' OR EXISTS (
        SELECT 1 FROM operations o WHERE o.instance_uuid = i.uuid AND o.state IN ('pending', 'running')))
    ORDER BY i.name
""")


def listing(source: Source, states: Collection[MaintenanceState] = tuple(MaintenanceState)) -> list[Member]:
    return LIST.load(Member, source, states=states)


def get(source: Source, node: str) -> Member | None:
    return next(iter(GET.load(Member, source, node=node)), None)


def latest_task(source: Source) -> Task | None:
    """A search by kind would read all later drains."""
    task_id = TASK_ID.scalar(source)
    return tasks.get(source, task_id) if task_id else None


def has_ended(source: Source) -> bool:
    """Whether the latest maintenance has ended. A cancel or a failure can leave nodes in its last wave."""
    task = latest_task(source)
    return task is not None and task.state is not TaskState.RUNNING


def in_maintenance(source: Source) -> set[str]:
    return {member.node for member in listing(source, IN_MAINTENANCE)}


def drained(source: Source, task_id: str) -> set[str]:
    """Return the nodes that are or were in a wave."""
    return set(DRAINED.scalars(source, task_id=task_id))


def on_drained_nodes(source: Source, uuids: Collection[str]) -> set[str]:
    """Return those of the instances whose node is or was in a wave."""
    return set(ON_DRAINED.scalars(source, uuids=uuids))


def abandoned(source: Source) -> list[Member]:
    """Return the nodes whose task has ended before they were ready."""
    return ABANDONED.load(Member, source)


def require_all_returned(source: Source) -> None:
    away = listing(source, IN_WAVE)
    if away:
        name = away[0].node
        remedy = f"use `fleet maintenance done {name}` or `fleet maintenance skip {name}`"
        raise Conflict(f"node {name} of the last maintenance is still {away[0].state}; {remedy}")


def begin(conn: Connection, task: Task, members: Sequence[Member]) -> None:
    """Store a maintenance in place of the last one."""
    if tasks.get(conn, task.id):  # the reply to an earlier COMMIT was lost
        return
    tasks.insert(conn, task, DEADLINE_SECONDS_MAX)
    require_all_returned(conn)
    displaced = displaced_guests.notes(conn)
    DELETE_ALL.run(conn)
    batch = Batch(conn)
    for member in members:
        INSERT.into(batch, vars(member), task_id=task.id, unmovable=to_json(member.unmovable))
    batch.send()
    displaced_guests.store(conn, displaced)


def begin_wave(
    conn: Connection, task: Task, wave: int, planned_drains: Sequence[Task], notes: Mapping[str, displaced_guests.Note]
) -> None:
    """Close all nodes of a wave at once, so that none receives the guests of another."""
    for node_id in NODE_IDS.scalars(conn, names=[drain.node for drain in planned_drains]):
        node_rows.lock(conn, node_id)
    if not tasks.set_reason(conn, task, f"wave {wave} is under way"):
        return
    displaced_guests.store(conn, notes)
    for planned in planned_drains:
        if change_state(
            conn, Member(node=planned.node, task_id=task.id, wave=wave), MaintenanceState.DRAINING, by=task.by
        ):
            drain = drains.begin(conn, replace(planned, by=task.by), DEADLINE_SECONDS)
            reopens = DrainParams.of(drain.params).was_enabled
            SET_WAVE.run(conn, node=drain.node, wave=wave, drain_id=drain.id, reopens=reopens)


def drain_again(conn: Connection, member: Member, ended: Task, new_id: str) -> None:
    """Repeat the drain of a node on which a stopped guest has started since."""
    _, scheduling = drains.lock_node(conn, member.node)
    if scheduling == Scheduling.CORDONED and SET_DRAIN.run(conn, vars(member), new_id=new_id).rowcount:
        drains.begin(conn, replace(ended, id=new_id, moves=()), DEADLINE_SECONDS)


def author(source: Source, member: Member) -> Actor:
    """Return who has started the maintenance."""
    return Actor(AUTHOR.scalar(source, id=member.task_id) or UNKNOWN)


def change_state(conn: Connection, member: Member, to: MaintenanceState, why: str = "", *, by: Actor) -> bool:
    """False: the node is no longer in the state of `member`."""
    why = why[: tasks.TEXT_MAX]
    if not SET_STATE.run(conn, vars(member), to=to, why=why).rowcount:
        return False
    payload = {"task": member.task_id, "from": str(member.state), "to": str(to), "wave": member.wave, "why": why}
    events.record(conn, "node", member.node, "node maintenance changed", payload, by=by)
    return True


def set_why(conn: Connection, member: Member, why: str) -> None:
    SET_WHY.run(conn, vars(member), why=why[: tasks.TEXT_MAX])


def hold_guest(conn: Connection, member: Member, uuid: str) -> bool:
    """Note a guest that is about to be stopped. False: its node has left the wave."""
    if LOCK.first(conn, **vars(member)) is None:
        return False
    maintenance_guests.add(conn, uuid, member.node)
    return True


def make_ready(conn: Connection, member: Member) -> list[str]:
    """Declare a cordoned node ready, or return the names of its guests that run or have an unfinished operation."""
    node_id, scheduling = drains.lock_node(conn, member.node)
    active = ACTIVE_GUESTS.scalars(conn, node_id=node_id)
    if not active and scheduling == Scheduling.CORDONED:
        change_state(conn, member, MaintenanceState.READY, by=author(conn, member))
    return active


def release(conn: Connection, member: Member, to: MaintenanceState, why: str = "", *, by: Actor) -> bool:
    """Take a node out of its wave, give it its former scheduling, and let its stopped guests start."""
    _, scheduling = drains.lock_node(conn, member.node)
    row = LOCK.first(conn, **vars(member))
    if row is None:
        return False
    change_state(conn, member, to, why, by=by)
    if row["reopens"] and scheduling == Scheduling.CORDONED:
        samples.write_scheduling(conn, member.node, Scheduling.ENABLED, by)
    maintenance_guests.release(conn, member.node)
    return True


def set_scheduling(
    conn: Connection, node: str, scheduling: Scheduling, by: Actor, *, expected: Values | None = None
) -> None:
    """An operator's cordon outlasts the maintenance. Raise Conflict for an uncordon of a node that may go down."""
    # Under its lock, the node cannot join a wave or become ready.
    samples.write_scheduling(conn, node, scheduling, by, expected=expected)
    if scheduling is Scheduling.ENABLED:
        returns.forget_failures(conn, node)
    member = get(conn, node)
    if member is None:
        return
    if scheduling is Scheduling.CORDONED:
        KEEP_CORDONED.run(conn, node=node)
    elif member.state in IN_MAINTENANCE:
        remedy = f"let it return after `fleet maintenance done {node}`, or use `fleet maintenance skip {node}` first"
        raise Conflict(f"node {node} is in maintenance; {remedy}")


def waive(conn: Connection, member: Member, uuids: Collection[str], by: Actor) -> None:
    """Let a node go on without these guests. A node that was left out gets another turn."""
    patch = MaintenanceParams.patch(waived={member.node: dict.fromkeys(uuids, True)}, plan_at=None)
    tasks.patch_params(conn, member.task_id, patch)
    if member.state is MaintenanceState.LEFT_OUT:
        change_state(conn, member, MaintenanceState.WAITING, by=by)
    else:
        set_why(conn, member, "")
    payload = {"task": member.task_id, "why": member.why}
    events.record(conn, "node", member.node, "node maintenance told to proceed", payload, "warning", by=by)


def resume(conn: Connection, task: Task, wave: int, by: Actor) -> None:
    tasks.patch_params(conn, task.id, MaintenanceParams.patch(resumed_wave=wave, plan_at=None))
    events.record(conn, "cluster", "cluster", "maintenance resumed", {"task": task.id, "wave": wave}, by=by)
    tasks.set_reason(conn, task, "")


def call_back(conn: Connection, why: str) -> None:
    """Skip the waiting nodes, and let the wave return. Its progress is unknown, so each node must answer."""
    SET_ALL.run(conn, to=MaintenanceState.SKIPPED, why=why, states=[MaintenanceState.WAITING])
    SET_ALL.run(conn, to=MaintenanceState.RETURNING, why=why, states=IN_WAVE)
    displaced_guests.store(conn, dict.fromkeys(displaced_guests.notes(conn)))
