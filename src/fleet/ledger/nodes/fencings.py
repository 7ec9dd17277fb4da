"""Stored fencings. `model/fencing/fencing.py` has their states."""

from dataclasses import asdict, replace
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.statements import Source, Sql, from_row
from fleet.ledger.nodes import cordons, fencing_order, maintenance_nodes, returns
from fleet.ledger.records import events
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import ACTOR_CHARACTERS_MAX, RECOVERY, Actor
from fleet.model.fencing.fencing import PICK_UP_SECONDS, FenceAction, Fencing, FencingState, Power
from fleet.model.tasks.task import DEADLINE_SECONDS, Task, TaskKind, TaskState

OPEN_MAX: Final = 1000
NOT_PICKED_UP: Final = f"no reconciler began it within {PICK_UP_SECONDS} s; does sf-reconciler run?"
SUPERSEDED: Final = "the node is off now, and a new evacuation takes over"
_LEVELS: Final = {FencingState.FAILED: "error", FencingState.INTERRUPTED: "error", FencingState.CANCELLED: "warning"}

_IS_LATE = f"state = 'requested' AND created_at <= {{now}} - {PICK_UP_SECONDS} * 1000000"
_SELECT = f"SELECT f.*, f.requested_by AS `by`, {_IS_LATE} AS is_late FROM fencings f"
GET = Sql(f"{_SELECT} WHERE id = :id")
LIST = Sql(f"""
    {_SELECT} WHERE 1 = 1 [AND node = :node] [AND (created_at < :at OR (created_at = :at AND id < :id))]
    ORDER BY created_at DESC, id DESC LIMIT :limit
""")
OPEN = Sql(f"{_SELECT} WHERE state IN ('requested', 'running') ORDER BY created_at LIMIT {OPEN_MAX}")
SAME = Sql(f"""
    {_SELECT} WHERE state IN ('requested', 'running') AND node = :node AND action = :action
        AND requested_by = :by AND NOT ({_IS_LATE})
""")
IN_OUTAGES = Sql("""
    SELECT f.*, f.requested_by AS `by` FROM nodes n JOIN scheduler_node_capacity c ON c.node_id = n.id
    JOIN fencings f ON f.node = n.name AND f.finished_at > c.sample_at
    WHERE n.state = 'missing' AND f.state IN ('done', 'failed') ORDER BY f.finished_at
""")
INSERT = Sql("""
    INSERT INTO fencings (id, node, action, state, requested_by, reason, outage_at, power_before, created_at)
    VALUES (:id, :node, :action, :state, :by, '', :outage_at, :power_before, {now})
""")
BEGIN = Sql(f"""
    UPDATE fencings SET state = 'running' WHERE id = :id AND state IN ('requested', 'running') AND NOT ({_IS_LATE})
""")
NOTE_POWER = Sql("UPDATE fencings SET power_before = :power WHERE id = :id AND power_before IS NULL")
FINISH = Sql("""
    UPDATE fencings SET action = :action, state = :state, reason = :reason, power = :power, task_id = :task_id,
        finished_at = {greatest}({now}, :earliest_us)
    WHERE id = :id AND state IN ('requested', 'running')
""")
# The failure of a node that is not missing is shown for a while, so that an alert can see it.
# A later success does not make up for it while guests are down and shown as running.
FAILED = Sql(f"""
    SELECT DISTINCT f.node FROM fencings f JOIN nodes n ON n.name = f.node
    LEFT JOIN scheduler_node_capacity c ON c.node_id = n.id
    WHERE f.state IN ('failed', 'interrupted') AND (f.action = 'off' OR f.requested_by = '{RECOVERY}')
        AND (f.finished_at > {{now}} - 900 * 1000000 OR (n.state = 'missing' AND f.finished_at > c.sample_at))
        AND (NOT EXISTS (SELECT 1 FROM fencings later WHERE later.node = f.node AND later.action = 'off'
            AND later.state = 'done' AND later.created_at > f.created_at)
            OR (n.state = 'missing'
                AND EXISTS (SELECT 1 FROM instances i WHERE i.node_id = n.id AND i.state = 'running')))
        AND NOT EXISTS (SELECT 1 FROM tasks t WHERE t.kind = 'evacuate' AND t.node = f.node
            AND t.created_at > f.created_at)
""")


def insert(conn: Connection, fencing: Fencing) -> Fencing:
    """Store a fencing. If the same one is still open, as after a lost reply, return that instead."""
    fencing = replace(fencing, by=Actor(fencing.by[:ACTOR_CHARACTERS_MAX]))
    stored = GET.load(Fencing, conn, id=fencing.id) or SAME.load(Fencing, conn, **asdict(fencing))
    if stored:
        return stored[0]
    if fencing.action is FenceAction.OFF and not fencing.automatic:
        returns.end(conn, fencing.node, "an operator has fenced the node", fencing.by)
    INSERT.run(conn, asdict(fencing))
    level = "info" if fencing.action in {FenceAction.CHECK, FenceAction.READ} else "warning"
    events.record(conn, "node", fencing.node, "fencing requested", _payload(fencing), level, by=fencing.by)
    return GET.load(Fencing, conn, id=fencing.id)[0]


def insert_ended(conn: Connection, ended: Fencing) -> None:
    insert(conn, replace(ended, state=FencingState.RUNNING))
    finish(conn, ended)


def begin(conn: Connection, fencing: Fencing) -> bool:
    """Mark a request as running. False: it is too old."""
    return BEGIN.run(conn, id=fencing.id).rowcount == 1


def note_power_before(conn: Connection, fencing: Fencing, power: Power) -> None:
    NOTE_POWER.run(conn, id=fencing.id, power=power)


def finish(conn: Connection, ended: Fencing) -> None:
    earliest_us = fencing_order.earliest_end_us(conn, ended.node)
    if FINISH.run(conn, asdict(ended), reason=ended.reason[: tasks.TEXT_MAX], earliest_us=earliest_us).rowcount:
        result = {"state": str(ended.state), "reason": ended.reason, "power": ended.power, "task": ended.task_id}
        level = _LEVELS.get(ended.state, "info")
        events.record(conn, "node", ended.node, "fencing ended", {**_payload(ended), **result}, level, by=ended.by)


def finish_with_evacuation(conn: Connection, ended: Fencing, evacuation: Task, returns_from: int | None = None) -> None:
    """Use one transaction, so that no automatic fencing is done without its evacuation.

    With `returns_from`, the last sample before the outage, the node's automatic return begins too.
    """
    cordons.cordon_automatically(conn, ended.node)
    finish(conn, replace(ended, task_id=evacuation.id))
    if returns_from is not None:
        returns.begin(conn, ended.node, returns_from, has_cut_power=ended.action is FenceAction.OFF)
    earlier = tasks.running(conn, TaskKind.EVACUATE, ended.node)
    if earlier and earlier.is_blocked_only and not evacuation.is_blocked_only:
        tasks.finish(conn, earlier, TaskState.CANCELLED, SUPERSEDED, ended_by=RECOVERY)
    tasks.insert(conn, replace(evacuation, by=RECOVERY), DEADLINE_SECONDS)
    maintenance_nodes.KEEP_CORDONED.run(conn, node=ended.node)  # else its wave would open it again


def unfinished(source: Source) -> list[Fencing]:
    """Return the requested and the running ones, oldest first."""
    return OPEN.load(Fencing, source)


def in_outages(source: Source) -> dict[str, list[Fencing]]:
    """Return the results since the last sample of each missing node, oldest first."""
    by_node: dict[str, list[Fencing]] = {}
    for fencing in IN_OUTAGES.load(Fencing, source):
        by_node.setdefault(fencing.node, []).append(fencing)
    return by_node


def get(source: Source, fencing_id: str) -> Fencing | None:
    return next(iter(_shown(source, GET, id=fencing_id)), None)


def listing(
    source: Source, limit: int, *, node: str | None = None, before: tuple[int, str] | None = None
) -> list[Fencing]:
    """Return fencings, newest first. `before` is the `(created_at, id)` of the last one seen."""
    at, fencing_id = before or (None, None)
    return _shown(source, LIST, node=node, at=at, id=fencing_id, limit=limit)


def failed_nodes(source: Source) -> list[str]:
    """Return the nodes with a failed fencing that neither a later one nor an evacuation has made up for."""
    return FAILED.scalars(source)


def _shown(source: Source, statement: Sql, **values: object) -> list[Fencing]:
    """A late request reads as cancelled, also if no reconciler runs that could store that."""
    cancelled = {"state": FencingState.CANCELLED, "reason": NOT_PICKED_UP}
    return [from_row(Fencing, row | cancelled if row["is_late"] else row) for row in statement.all(source, **values)]


def _payload(fencing: Fencing) -> dict[str, object]:
    return {"fencing": fencing.id, "action": str(fencing.action), "automatic": fencing.automatic}
