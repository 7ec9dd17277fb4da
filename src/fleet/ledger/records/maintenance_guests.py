"""The guests that a maintenance has stopped, and must start again.

A row is written before the stop and deleted after the start, so a crash between two steps leaves no guest off.
"""

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql
from fleet.model.maintenance import IN_WAVE

ADD = Sql("""
    INSERT INTO maintenance_guests (instance_uuid, node) VALUES (:uuid, :node) {or_update} node = :node, released = 0
""")
FIND = Sql("SELECT node FROM maintenance_guests WHERE instance_uuid = :uuid")
RELEASE = Sql("UPDATE maintenance_guests SET released = 1 WHERE node = :node")
FORGET = Sql("DELETE FROM maintenance_guests WHERE instance_uuid = :uuid")
FORGET_ALL = Sql("DELETE FROM maintenance_guests")
DUE = Sql("""
    SELECT g.instance_uuid FROM maintenance_guests g
        LEFT JOIN instances i ON i.uuid = g.instance_uuid LEFT JOIN nodes n ON n.id = i.node_id
    WHERE i.uuid IS NULL OR i.state = 'deleted' OR (
        i.state <> 'lost' AND (g.released = 1 OR n.name <> g.node OR n.scheduling = 'enabled')
        AND NOT EXISTS (SELECT 1 FROM maintenance_nodes m WHERE m.node = n.name AND m.state IN :in_wave))
""")
MUST_STAY_OFF = Sql("""
    SELECT 1 FROM maintenance_nodes WHERE node = :node AND (state = 'ready' OR (
        state = 'draining' AND EXISTS (SELECT 1 FROM maintenance_guests WHERE instance_uuid = :uuid)))
""")


def add(conn: Connection, uuid: str, node: str) -> None:
    ADD.run(conn, uuid=uuid, node=node)


def has(source: Source, uuid: str) -> bool:
    return FIND.first(source, uuid=uuid) is not None


def release(conn: Connection, node: str) -> None:
    RELEASE.run(conn, node=node)


def due(source: Source) -> list[str]:
    """Return those that wait no longer: their node was released or uncordoned, or they have left it."""
    return DUE.scalars(source, in_wave=IN_WAVE)


def must_stay_off(source: Source, uuid: str, node: str | None) -> bool:
    """No guest may start on a ready node. Before that, the stopped ones may not, or the node might never be ready."""
    return MUST_STAY_OFF.first(source, uuid=uuid, node=node) is not None


def forget(db: Database, uuid: str) -> None:
    if has(db, uuid):  # every stop comes here, and few need the write
        db.unit(lambda conn: FORGET.run(conn, uuid=uuid))


def forget_all(conn: Connection) -> None:
    FORGET_ALL.run(conn)
