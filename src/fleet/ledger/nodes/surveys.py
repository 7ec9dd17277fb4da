"""What a restored ledger does not know yet: which node has each guest, and how new its record is.

A restore makes each instance *unconfirmed*, and each node's survey due. `services/audit/survey.py` asks the nodes.

| survey   | the node                                                    | holds up the boot of                  |
|----------|-------------------------------------------------------------|---------------------------------------|
| `due`    | has not answered since the restore                          | other nodes' unconfirmed instances    |
| `fenced` | has not answered, but is off: it has been evacuated since   | no instance                           |
| `open`   | has shown a rival or a newer record, and is asked again     | the instances of its rivals           |
| NULL     | agrees with the ledger, or was never in question            | no instance                           |

A *rival* is a domain that runs, or has a newer record, on a node that has no charge for it. A recreated guest
that the ledger lacks is a rival too, of the instances that were this machine before.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, Literal, NamedTuple

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.excerpt import Excerpt
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.db.statements import Source, Sql, to_json

UUIDS_PER_STATEMENT: Final = 500

QuestionCause = Literal["no_answer", "second_copy"]

UNFINISHED = Sql("""
    SELECT id AS node_id, name, state, survey, COALESCE(rival_domains, '[]') AS rivals FROM nodes
    WHERE survey IS NOT NULL AND state <> 'deleted' ORDER BY name
""")
# A node with a rival is `open`, or `due` again. The states are named so that the index serves.
IN_QUESTION = Sql("""
    SELECT name, CASE WHEN rival_domains IS NULL THEN 'no_answer' ELSE 'second_copy' END AS cause,
        COUNT(*) OVER () AS total
    FROM nodes FORCE INDEX (ix_nodes_survey)
    WHERE survey IN ('due', 'open') AND (survey = 'due' OR rival_domains IS NOT NULL) AND state <> 'deleted'
    ORDER BY cause DESC, name LIMIT :limit
""")
IS_UNCONFIRMED = Sql("SELECT unconfirmed FROM instances WHERE uuid = :uuid")
BEGIN = Sql("""
    UPDATE nodes SET survey = 'due', rival_domains = NULL WHERE state <> 'deleted' AND worker IS NOT NULL
""")
DOUBT_ALL = Sql("UPDATE instances SET unconfirmed = 1 WHERE state <> 'deleted'")
SET_SURVEY = Sql("UPDATE nodes SET survey = :survey, rival_domains = :rivals WHERE id = :node_id")
REOPEN = Sql("UPDATE nodes SET survey = 'due' WHERE id = :node_id")
MARK_FENCED = Sql("UPDATE nodes SET survey = 'fenced', rival_domains = NULL WHERE name = :name AND survey IS NOT NULL")
SET_UNCONFIRMED = Sql("UPDATE instances SET unconfirmed = :unconfirmed WHERE uuid IN :uuids")
CONFIRMABLE = Sql("""
    SELECT i.uuid FROM instances i FORCE INDEX (ix_instances_unconfirmed) LEFT JOIN nodes n ON n.id = i.node_id
    WHERE i.unconfirmed = 1 AND (n.survey IS NULL OR n.state = 'deleted') [AND i.uuid NOT IN :spared] LIMIT :limit
""")
EXPECTATIONS = Sql("""
    SELECT i.uuid, i.revision,
        EXISTS (SELECT 1 FROM charges c WHERE c.instance_uuid = i.uuid AND c.node_id = :node_id) AS is_charged,
        COALESCE(i.node_id = :node_id, 0) AS is_recorded,
        EXISTS (SELECT 1 FROM operations o WHERE o.instance_uuid = i.uuid AND o.node_id = :node_id
            AND o.kind = 'clean' AND o.finished_at IS NULL) AS is_being_removed
    FROM instances i WHERE i.uuid IN :uuids AND i.state <> 'deleted'
""")


class SurveyState(StrEnum):
    DUE = "due"
    FENCED = "fenced"
    OPEN = "open"


@dataclass(frozen=True, slots=True, kw_only=True)
class SurveyedNode:
    node_id: int
    name: str
    state: str
    survey: SurveyState
    rivals: Sequence[str]  # the uuids of their instances


class NodeInQuestion(NamedTuple):
    name: str
    cause: QuestionCause


@dataclass(frozen=True, slots=True, kw_only=True)
class Expectation:
    """What the ledger says of one instance on one node."""

    uuid: str
    revision: int
    is_charged: bool
    is_recorded: bool  # stays when the charge is released
    is_being_removed: bool  # a clean-up is open there


def begin(conn: Connection) -> None:
    BEGIN.run(conn)
    DOUBT_ALL.run(conn)


def doubt(db: Database, uuid: str, rival_node_ids: Collection[int] = ()) -> None:
    """Treat one instance as after a restore, and have the nodes surveyed that show a rival."""

    def work(conn: Connection) -> None:
        for node_id in sorted(rival_node_ids):
            REOPEN.run(conn, node_id=node_id)
        SET_UNCONFIRMED.run(conn, uuids=[uuid], unconfirmed=True)

    db.unit(work)


def mark_fenced(conn: Connection, name: str) -> None:
    MARK_FENCED.run(conn, name=name)


def unfinished(source: Source) -> list[SurveyedNode]:
    return UNFINISHED.load(SurveyedNode, source)


def in_question(source: Source, limit: int) -> Excerpt[NodeInQuestion]:
    """Return the nodes that keep guests from booting; first the nodes with a rival."""
    return Excerpt.of(IN_QUESTION.all(source, limit=limit), lambda row: NodeInQuestion(row["name"], row["cause"]))


def is_unconfirmed(source: Source, uuid: str) -> bool:
    return bool(IS_UNCONFIRMED.scalar(source, uuid=uuid))


def expectations(db: Database, node_id: int, uuids: Sequence[str]) -> dict[str, Expectation]:
    """An unknown or deleted instance has none."""
    found = []
    for part in chunks(uuids, UUIDS_PER_STATEMENT):
        found += EXPECTATIONS.load(Expectation, db, node_id=node_id, uuids=part)
    return {expected.uuid: expected for expected in found}


def record(db: Database, node_id: int, *, rivals: Sequence[str], confirmed: Sequence[str], is_open: bool) -> None:
    """Store a node's answer."""

    def work(conn: Connection) -> None:
        survey = str(SurveyState.OPEN) if is_open else None
        SET_SURVEY.run(conn, node_id=node_id, survey=survey, rivals=to_json(rivals) if rivals else None)
        SET_UNCONFIRMED.run(conn, uuids=confirmed, unconfirmed=False)
        SET_UNCONFIRMED.run(conn, uuids=rivals, unconfirmed=True)

    db.unit(work)


def confirm_rest(db: Database, transactions_max: int) -> None:
    """Once no survey is due, confirm the instances that have no rival, and whose own node agrees with the ledger."""
    for _ in range(transactions_max):
        if not CONFIRMABLE.all(db, spared=None, limit=1) or not db.unit(_confirm_some):
            return


def _confirm_some(conn: Connection) -> bool:
    """Return whether there may be more."""
    nodes = unfinished(conn)
    if any(node.survey is SurveyState.DUE for node in nodes):
        return False
    rivals = [uuid for node in nodes for uuid in node.rivals]
    uuids = CONFIRMABLE.scalars(conn, spared=rivals or None, limit=UUIDS_PER_STATEMENT)
    SET_UNCONFIRMED.run(conn, uuids=uuids, unconfirmed=False)
    return len(uuids) == UUIDS_PER_STATEMENT
