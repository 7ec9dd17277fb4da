"""Keeps a node's fencings and its signs of life in order, also when the database's clock steps back.

A fencing proves that a node is off until a later fencing or a sign of life contradicts it. If either were dated before
the proof, the guests of a node that is on could start elsewhere (`Outage.is_proven_off`).
"""

from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.statements import Sql

# A column for a row of `nodes`. A new sample is dated before such a fencing, and would not void its proof.
HAS_FENCING_AHEAD: Final = """
    EXISTS (SELECT 1 FROM fencings f WHERE f.node = nodes.name AND f.finished_at > {now}) AS has_fencing_ahead"""

# These are read first, because inside an UPDATE, MariaDB would lock their rows.
LAST_END = Sql("SELECT COALESCE(MAX(finished_at), 0) FROM fencings WHERE node = :name")
LAST_SAMPLE = Sql("""
    SELECT c.sample_at FROM nodes n JOIN scheduler_node_capacity c ON c.node_id = n.id WHERE n.name = :name
""")
HEARD = Sql("UPDATE nodes SET heard_at = {greatest}({now}, :last_end_us) WHERE name = :name AND worker IS NOT NULL")


def earliest_end_us(conn: Connection, name: str) -> int:
    """Return the first moment after the node's last sample and its earlier fencings."""
    last_end_us = int(LAST_END.scalar(conn, name=name))
    last_sample_us = int(LAST_SAMPLE.scalar(conn, name=name) or 0)
    return max(last_end_us, last_sample_us) + 1


def record_sign_of_life(conn: Connection, name: str) -> None:
    HEARD.run(conn, name=name, last_end_us=LAST_END.scalar(conn, name=name))
