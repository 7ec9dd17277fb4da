"""Reads what the hosts say about themselves. A control host has a row in `summaries`, since it may be no node."""

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, to_json
from fleet.ledger.records.control_plane import summaries
from fleet.model.nodes.host_health import CLOCK, DISK_PATH, SECURITY_UPDATES, SKEW_ENDS_SECONDS, HostHealth, health_of
from fleet.model.nodes.node import NodeState

REPORT_SECONDS_MAX: Final = 3600  # it outlasts a reboot, but not the removal of its host

_PREFIX: Final = "host/"
# The last sample of a missing node counts: silence has freed no disk, and has installed no update.
NOTABLE_NODES = Sql(f"""
    SELECT n.name, n.state, m.metrics, m.sample_at FROM nodes n JOIN node_metrics m ON m.node_id = n.id
    WHERE n.state <> 'deleted' AND INSTR(m.metrics, '{CLOCK}') > 0
        AND (INSTR(m.metrics, '{DISK_PATH}') > 0 OR INSTR(m.metrics, '{SECURITY_UPDATES}') > 0
            OR ABS(JSON_EXTRACT(m.metrics, '$.{CLOCK}') - m.sample_at / 1e6) > {SKEW_ENDS_SECONDS})
""")
REPORTS = Sql("SELECT content, updated_at FROM summaries WHERE name LIKE :pattern AND updated_at > {now} - :age_us")
DATA_FOLDER = Sql("SELECT @@datadir")


def report(db: Database, host: str, metrics: Mapping[str, Any]) -> None:
    body = to_json({"host": host, "metrics": metrics})
    db.unit(lambda conn: summaries.STORE.run(conn, name=summaries.row_name(_PREFIX, host), body=body))


def notable(db: Database) -> list[HostHealth]:
    """Return the control hosts, and the nodes that may have a trouble. A host that is both can appear twice."""
    hosts = []
    for row in NOTABLE_NODES.all(db):
        host = health_of(row["name"], json.loads(row["metrics"]), row["sample_at"])
        if row["state"] == NodeState.MISSING:  # whatever has silenced it may have delayed its last sample
            host = replace(host, skew_seconds=None)
        hosts.append(host)
    for row in REPORTS.all(db, pattern=f"{_PREFIX}%", age_us=REPORT_SECONDS_MAX * 1_000_000):
        body = json.loads(row["content"])
        hosts.append(health_of(body["host"], body["metrics"], row["updated_at"]))
    return hosts


def data_folder(db: Database) -> str | None:
    """Return the folder of the writer's data. None: the ledger is SQLite."""
    return None if db.is_sqlite else str(DATA_FOLDER.scalar(db))
