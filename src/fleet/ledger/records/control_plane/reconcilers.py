"""The hosts on which a reconciler runs. The lease names the leader, and each standby has a row in `summaries`."""

import json
import re
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, to_json
from fleet.ledger.records.control_plane import leases, summaries

LEASE_NAME: Final = "reconciler"
ANNOUNCE_SECONDS: Final = 10
SILENT_SECONDS_MAX: Final = 3 * ANNOUNCE_SECONDS

_HOLDER: Final = re.compile(r"(?P<host>.+):\d+:\w+")  # as in `DaemonContext.holder`
_PREFIX: Final = "reconciler/"
_NOTIFYING_PREFIX: Final = "notifying/"
PRESENT = Sql("SELECT content FROM summaries WHERE name LIKE :pattern AND updated_at > {now} - :age_us")
WITHDRAW = Sql("UPDATE summaries SET updated_at = 0 WHERE name = :name")


def announce(db: Database, host: str) -> None:
    db.unit(
        lambda conn: summaries.STORE.run(conn, name=summaries.row_name(_PREFIX, host), body=to_json({"host": host}))
    )


def withdraw(db: Database, host: str) -> None:
    db.unit(lambda conn: WITHDRAW.run(conn, name=summaries.row_name(_PREFIX, host)))


def mark_notifying(db: Database, host: str) -> None:
    """Note that the host has targets for notifications. This commit also proves that it has a database."""
    name = summaries.row_name(_NOTIFYING_PREFIX, host)
    db.unit(lambda conn: summaries.STORE.run(conn, name=name, body=to_json({"host": host})))


def notifying(db: Database, seconds: int) -> set[str]:
    """Return the hosts that have had targets within that time, whether they run now or not."""
    return _hosts(db, _NOTIFYING_PREFIX, seconds)


def present(db: Database) -> list[str]:
    """Return the `NODE_NAME` of each."""
    hosts = _hosts(db, _PREFIX, SILENT_SECONDS_MAX)
    leader = _HOLDER.fullmatch(leases.holder_of(db, LEASE_NAME) or "")
    if leader:
        hosts.add(leader["host"])
    return sorted(hosts)


def _hosts(db: Database, prefix: str, seconds: int) -> set[str]:
    bodies = PRESENT.scalars(db, pattern=f"{prefix}%", age_us=seconds * 1_000_000)
    return {json.loads(body)["host"] for body in bodies}
