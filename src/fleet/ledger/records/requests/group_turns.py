"""One group of a namespace is planned at a time, across all API processes.

A turn only saves work: two plans on the same view would refuse each other. The guards do not depend on it.
"""

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql

TURN_SECONDS = 10  # then a process that has died no longer holds up its namespace

# It also shortens a turn that a clock which was ahead has written.
LOCK = Sql("""
    INSERT INTO group_turns (namespace, holder, expires_at) VALUES (:namespace, '', 0)
    {or_update} expires_at = {least}(expires_at, {now} + :seconds * 1000000)
""")
TAKE = Sql("""
    UPDATE group_turns SET holder = :holder, expires_at = {now} + :seconds * 1000000
    WHERE namespace = :namespace AND (expires_at <= {now} OR holder = :holder)
""")
END = Sql("DELETE FROM group_turns WHERE namespace = :namespace AND holder = :holder")


def take(db: Database, namespace: str, holder: str) -> bool:
    def work(conn: Connection) -> bool:
        LOCK.run(conn, namespace=namespace, seconds=TURN_SECONDS)
        return TAKE.run(conn, namespace=namespace, holder=holder, seconds=TURN_SECONDS).rowcount == 1

    return db.unit(work)


def end(db: Database, namespace: str, holder: str) -> None:
    db.unit(lambda conn: END.run(conn, namespace=namespace, holder=holder))
