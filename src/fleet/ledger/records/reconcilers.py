"""The hosts on which a reconciler runs. The lease names the leader, and each standby has a row in `summaries`."""

import hashlib
import json
import re
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, to_json
from fleet.ledger.records import leases, summaries

LEASE_NAME: Final = "reconciler"
ANNOUNCE_SECONDS: Final = 10
SILENT_SECONDS_MAX: Final = 3 * ANNOUNCE_SECONDS

_HOLDER: Final = re.compile(r"(?P<host>.+):\d+:\w+")  # as in `DaemonContext.holder`
_PREFIX: Final = "reconciler/"
PRESENT = Sql("SELECT body FROM summaries WHERE name LIKE :pattern AND updated_at > {now} - :age_us")
WITHDRAW = Sql("UPDATE summaries SET updated_at = 0 WHERE name = :name")


def announce(db: Database, host: str) -> None:
    db.unit(lambda conn: summaries.STORE.run(conn, name=_row_name(host), body=to_json({"host": host})))


def withdraw(db: Database, host: str) -> None:
    db.unit(lambda conn: WITHDRAW.run(conn, name=_row_name(host)))


def present(db: Database) -> list[str]:
    """Return the `NODE_NAME` of each."""
    bodies = PRESENT.scalars(db, pattern=f"{_PREFIX}%", age_us=SILENT_SECONDS_MAX * 1_000_000)
    hosts = {json.loads(body)["host"] for body in bodies}
    leader = _HOLDER.fullmatch(leases.holder_of(db, LEASE_NAME) or "")
    if leader:
        hosts.add(leader["host"])
    return sorted(hosts)


def _row_name(host: str) -> str:
    return _PREFIX + hashlib.sha256(host.encode()).hexdigest()[:32]  # the name itself may be too long
