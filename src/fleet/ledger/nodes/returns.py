"""The stored returns of fenced nodes. `model/fencing/node_return.py` has their states.

Each change of a node's scheduling ends its return, except that of a wave (`samples.SET_SCHEDULING`). Each step checks
under the node's lock that the return is still as it was read, so an operator's command always wins.
"""

from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.nodes import drains, samples
from fleet.ledger.records import events
from fleet.model.access.actor import FLEET, RECOVERY, Actor
from fleet.model.fencing.node_return import NodeReturn, ReturnState, is_second_failure
from fleet.model.nodes.node import Scheduling

CHANGED: Final = "node return changed"
OPENED: Final = "opened"
ENDED: Final = "ended"

_STATES = ", ".join(f"'{state}'" for state in ReturnState)
# The list of states lets the index skip all other nodes.
UNDER_WAY = Sql(f"""
    SELECT n.id AS node_id, n.name, n.return_state AS state, n.state AS node_state, n.healthy_since,
        n.has_failed_twice, {{now}} AS read_at
    FROM nodes n WHERE n.return_state IN ({_STATES}) [AND n.name = :name]
        AND n.auto_cordoned AND n.scheduling = 'cordoned' AND n.state <> 'deleted'
        AND NOT EXISTS (SELECT 1 FROM maintenance_nodes w
            WHERE w.node = n.name AND w.state IN ('draining', 'ready', 'returning'))
    ORDER BY n.name
""")
WITH_STATE = Sql(f"SELECT name FROM nodes WHERE return_state IN ({_STATES}) AND state <> 'deleted' ORDER BY name")
FAILED_TWICE = Sql("SELECT name FROM nodes WHERE has_failed_twice AND auto_cordoned AND state <> 'deleted'")
# An operator's fencing counts until an operator has uncordoned the node, and the host has read as on again.
FACTS = Sql(f"""
    SELECT n.id AS node_id, n.auto_cordoned, n.failed_at, n.has_failed_twice,
        EXISTS (SELECT 1 FROM fencings f WHERE f.node = n.name AND f.action = 'off' AND f.requested_by <> '{RECOVERY}'
            AND (f.finished_at IS NULL OR f.finished_at > :outage_at)
            AND NOT (EXISTS (SELECT 1 FROM events e WHERE e.object_type = 'node' AND e.object_id = :name
                    AND e.message = 'node scheduling changed' AND e.actor IS NOT NULL AND e.at > f.finished_at
                    AND INSTR(JSON_EXTRACT(e.payload, '$.to'), 'enabled') > 0)
                AND EXISTS (SELECT 1 FROM fencings later WHERE later.node = f.node AND later.outage_at = :outage_at
                    AND later.created_at > f.finished_at AND later.power_before = 'on'))
        ) AS has_operators_fencing,
        EXISTS (SELECT 1 FROM fencings f WHERE f.node = n.name AND f.outage_at = :outage_at
            AND f.power_before = 'on') AS was_on
    FROM nodes n WHERE n.name = :name
""")
NOTE_FAILURE = Sql("UPDATE nodes SET failed_at = :outage_at, has_failed_twice = :has_failed_twice WHERE id = :node_id")
FORGET_FAILURES = Sql("UPDATE nodes SET failed_at = NULL, has_failed_twice = 0 WHERE name = :name")
SET_STATE = Sql("""
    UPDATE nodes SET return_state = :state, healthy_since = CASE WHEN :is_healthy THEN {now} END WHERE name = :name
""")
LOCK_STATE = Sql("SELECT return_state FROM nodes WHERE name = :name {for_update}")


def under_way(source: Source, name: str | None = None) -> list[NodeReturn]:
    """Leave out the nodes that a wave of a maintenance has."""
    return UNDER_WAY.load(NodeReturn, source, name=name)


def last_resorts(source: Source) -> list[str]:
    """Return the cordoned nodes that an evacuation may use."""
    return [node.name for node in under_way(source) if node.state is ReturnState.LAST_RESORT]


def with_state(source: Source) -> list[str]:
    return WITH_STATE.scalars(source)


def failed_twice(source: Source) -> list[str]:
    return FAILED_TWICE.scalars(source)


def begin(conn: Connection, name: str, outage_at: int, *, has_cut_power: bool) -> None:
    """Call this in the transaction that ends the node's automatic fencing, after its cordon."""
    facts = FACTS.one(conn, name=name, outage_at=outage_at)
    if not facts["auto_cordoned"] or facts["has_operators_fencing"]:
        return
    has_failed_twice = bool(facts["has_failed_twice"]) or is_second_failure(facts["failed_at"], outage_at)
    NOTE_FAILURE.run(conn, node_id=facts["node_id"], outage_at=outage_at, has_failed_twice=has_failed_twice)
    # An earlier attempt may have cut the power without living to see it, so every attempt's reading counts.
    _set_state(conn, name, ReturnState.SWITCH_ON if has_cut_power and facts["was_on"] else ReturnState.AWAITED)


def change(conn: Connection, seen: NodeReturn, state: ReturnState, reason: str = "") -> None:
    if _is_unchanged(conn, seen):
        _set_state(conn, seen.name, state, reason)


def reopen(conn: Connection, seen: NodeReturn) -> None:
    """Uncordon the node. Unlike an operator's uncordon, this keeps the record of its failure."""
    if _is_unchanged(conn, seen):
        samples.write_scheduling(conn, seen.name, Scheduling.ENABLED, by=FLEET)
        events.record(conn, "node", seen.name, CHANGED, {"state": OPENED, "reason": ""}, by=FLEET)


def end(conn: Connection, name: str, reason: str, by: Actor) -> None:
    """Leave the node as it is. The lock orders this with `begin`, also if no return is under way."""
    if LOCK_STATE.scalar(conn, name=name):
        SET_STATE.run(conn, name=name, state=None, is_healthy=False)
        events.record(conn, "node", name, CHANGED, {"state": ENDED, "reason": reason}, by=by)


def forget_failures(conn: Connection, name: str) -> None:
    FORGET_FAILURES.run(conn, name=name)


def _is_unchanged(conn: Connection, seen: NodeReturn) -> bool:
    drains.lock_node(conn, seen.name)
    return any(
        stored.state is seen.state
        and stored.node_state is seen.node_state
        and stored.healthy_since == seen.healthy_since
        for stored in under_way(conn, seen.name)
    )


def _set_state(conn: Connection, name: str, state: ReturnState, reason: str = "") -> None:
    is_healthy = state in {ReturnState.PROBATION, ReturnState.LAST_RESORT}
    SET_STATE.run(conn, name=name, state=str(state), is_healthy=is_healthy)
    events.record(
        conn, "node", name, CHANGED, {"state": str(state), "reason": reason}, "warning" if reason else "info", by=FLEET
    )
