"""The result of the last daily test of each node's fence devices. It has a row in `summaries`.

A test is no fencing: the stored fencings decide whether a node counts as off, and a test must have no part in that.
"""

import json
from dataclasses import dataclass
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.statements import Source, Sql, to_json
from fleet.ledger.records.control_plane import summaries
from fleet.model.access.actor import RECOVERY

_PREFIX: Final = "fence-test/"
RESULTS = Sql("""
    SELECT content, updated_at, ({now} - updated_at) / 1e6 AS age_seconds FROM summaries
    WHERE name LIKE :pattern [AND INSTR(content, :field) > 0]
""")
CHECKED_SINCE = Sql(f"""
    SELECT 1 FROM fencings WHERE node = :node AND action = 'check' AND state = 'done' AND requested_by <> '{RECOVERY}'
        AND finished_at > :since LIMIT 1
""")
PRESENT = Sql("SELECT name FROM nodes WHERE state IN ('active', 'error') [AND name = :node]")


@dataclass(frozen=True, slots=True, kw_only=True)
class FenceTest:
    age_seconds: float
    failures: int = 0  # in a row
    problem: str | None = None  # never has text from the agent


def store(conn: Connection, node: str, failures: int, problem: str | None) -> None:
    body = {"node": node, "failures": failures, "problem": problem} if problem else {"node": node}
    summaries.STORE.run(conn, name=summaries.row_name(_PREFIX, node), body=to_json(body))


def latest(source: Source, *, only_failed: bool = False) -> dict[str, FenceTest]:
    """Return them by node. A failure that an operator's check has made up for reads as a success."""
    tests = {}
    for row in RESULTS.all(source, pattern=f"{_PREFIX}%", field='"failures"' if only_failed else None):
        body = json.loads(row["content"])
        node = body["node"]
        age_seconds = float(row["age_seconds"])
        if "problem" in body and not CHECKED_SINCE.first(source, node=node, since=row["updated_at"]):
            tests[node] = FenceTest(age_seconds=age_seconds, failures=body["failures"], problem=body["problem"])
        elif not only_failed:
            tests[node] = FenceTest(age_seconds=age_seconds)
    return tests


def present_nodes(source: Source, node: str | None = None) -> set[str]:
    """Return the nodes that send samples."""
    return set(PRESENT.scalars(source, node=node))
