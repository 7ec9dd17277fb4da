"""The guests that a maintenance has stopped, and must start again.

A row is written before the stop and deleted when the guest runs, so a crash between two steps leaves no guest off.
"""

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.records.task_state import tasks
from fleet.model.tasks.maintenance import IN_WAVE
from fleet.model.tasks.task_params import MaintenanceParams

ADD = Sql("""
    INSERT INTO maintenance_guests (instance_uuid, node) VALUES (:uuid, :node) {or_update} node = :node, released = 0
""")
FIND = Sql("SELECT node FROM maintenance_guests WHERE instance_uuid = :uuid")
RELEASE = Sql("UPDATE maintenance_guests SET released = 1 WHERE node = :node")
FORGET = Sql("DELETE FROM maintenance_guests WHERE instance_uuid = :uuid")
LIST = Sql("SELECT instance_uuid, node FROM maintenance_guests WHERE 1 = 1 [AND node = :node]")
UNRELEASED = Sql("SELECT 1 FROM maintenance_guests WHERE node = :node AND released = 0")
LATEST_TASK = Sql("SELECT task_id, {now} AS read_at FROM maintenance_nodes LIMIT 1")
DUE = Sql("""
    SELECT g.instance_uuid FROM maintenance_guests g
        LEFT JOIN instances i ON i.uuid = g.instance_uuid LEFT JOIN nodes n ON n.id = i.node_id
    WHERE (i.uuid IS NULL OR i.state = 'deleted' OR (
        i.state <> 'lost' AND (g.released = 1 OR n.name <> g.node OR n.scheduling = 'enabled')
        AND NOT EXISTS (SELECT 1 FROM maintenance_nodes m WHERE m.node = n.name AND m.state IN :in_wave
            AND NOT (m.state = 'returning' AND m.node = g.node AND g.released = 1))))
        [AND g.node = :node]
""")
MUST_STAY_OFF = Sql("""
    SELECT 1 FROM maintenance_nodes WHERE node = :node AND (state = 'ready' OR (
        state = 'draining' AND EXISTS (SELECT 1 FROM maintenance_guests WHERE instance_uuid = :uuid)))
""")


def add(conn: Connection, uuid: str, node: str) -> None:
    ADD.run(conn, uuid=uuid, node=node)


def has(source: Source, uuid: str) -> bool:
    return FIND.first(source, uuid=uuid) is not None


def nodes_by_uuid(source: Source, node: str | None = None) -> dict[str, str]:
    """Return for which node each guest was stopped."""
    return {row["instance_uuid"]: row["node"] for row in LIST.all(source, node=node)}


def has_unreleased(source: Source, node: str) -> bool:
    return UNRELEASED.first(source, node=node) is not None


def release(conn: Connection, node: str) -> None:
    RELEASE.run(conn, node=node)


def due(source: Source, node: str | None = None) -> list[str]:
    """Return those that wait no longer: their node was released or uncordoned, or they have left it."""
    return DUE.scalars(source, in_wave=IN_WAVE, node=node)


def must_stay_off(source: Source, uuid: str, node: str | None) -> bool:
    """No guest may start on a ready node. Before that, the stopped ones may not, or the node might never be ready."""
    return MUST_STAY_OFF.first(source, uuid=uuid, node=node) is not None


def forget(db: Database, uuid: str) -> None:
    if has(db, uuid):  # every stop comes here, and few need the write
        db.unit(lambda conn: FORGET.run(conn, uuid=uuid))


def note_restart(conn: Connection, uuid: str) -> None:
    """Forget a guest that runs again, and begin its settle time."""
    for row in LATEST_TASK.all(conn):
        patch = MaintenanceParams.patch(restarted={uuid: row["read_at"]}, plan_at=None)
        tasks.patch_params(conn, row["task_id"], patch)
    FORGET.run(conn, uuid=uuid)
