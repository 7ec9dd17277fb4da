"""The messages that wait for their targets. A message is stored with the change that it reports.

| a row                          | its message                                                         |
|--------------------------------|---------------------------------------------------------------------|
| has `next_attempt_at`          | waits; only the oldest such row of a target is sent                 |
| has `error`                    | has failed at its last attempt                                      |
| has no `next_attempt_at`       | is given up; the row stays until its target next accepts something  |
| is gone                        | was accepted, was pushed out by `QUEUE_MAX`, or has lost its target |
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.statements import Source, Sql
from fleet.model.conditions.condition import Severity
from fleet.model.conditions.notification import Message

QUEUE_MAX: Final = 200  # rows of one target

INSERT = Sql("""
    INSERT INTO notifications (target, severity, subject, body, created_at, next_attempt_at)
    VALUES (:target, :severity, :subject, :body, {now}, {now})
""")
FIRST_BEYOND = Sql("SELECT id FROM notifications WHERE target = :target ORDER BY id DESC LIMIT 1 OFFSET :kept")
DELETE_UP_TO = Sql("DELETE FROM notifications WHERE target = :target AND id <= :id")
HEADS = Sql("""
    SELECT id, target, severity, subject, body, created_at, attempts, next_attempt_at, {now} AS read_at
    FROM notifications
    WHERE id IN (SELECT MIN(id) FROM notifications WHERE next_attempt_at IS NOT NULL GROUP BY target)
""")
BEGIN_ATTEMPT = Sql("""
    UPDATE notifications SET attempts = attempts + 1, next_attempt_at = {now} + :pause_seconds * 1000000
    WHERE id = :id AND next_attempt_at IS NOT NULL
""")
DELETE = Sql("DELETE FROM notifications WHERE id = :id")
SET_ERROR = Sql("UPDATE notifications SET error = :error WHERE id = :id")
GIVE_UP = Sql("""
    UPDATE notifications SET next_attempt_at = NULL, error = :error
    WHERE target = :target AND next_attempt_at IS NOT NULL AND created_at <= {now} - :seconds * 1000000
""")
DELETE_GIVEN_UP = Sql("DELETE FROM notifications WHERE target = :target AND next_attempt_at IS NULL")
MAKE_DUE = Sql("UPDATE notifications SET next_attempt_at = {now} WHERE target = :target AND next_attempt_at > {now}")
TARGETS = Sql("SELECT DISTINCT target FROM notifications")
DELETE_OF_TARGET = Sql("DELETE FROM notifications WHERE target = :target")
STATES = Sql("""
    SELECT target, created_at, {now} - created_at AS age, next_attempt_at IS NULL AS is_given_up, error
    FROM notifications ORDER BY id
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class Head:
    """The oldest message that waits for a target."""

    id: int
    target: str
    severity: Severity
    subject: str
    body: str
    created_at: int
    attempts: int
    next_attempt_at: int
    read_at: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Undelivered:
    target: str
    created_at: int
    age_us: int
    is_given_up: bool
    error: str | None


def add(conn: Connection, target: str, message: Message) -> None:
    INSERT.run(conn, message._asdict(), target=target)
    first_beyond = FIRST_BEYOND.scalar(conn, target=target, kept=QUEUE_MAX)
    if first_beyond is not None:
        DELETE_UP_TO.run(conn, target=target, id=first_beyond)


def heads(source: Source) -> dict[str, Head]:
    return {head.target: head for head in HEADS.load(Head, source)}


def undelivered(source: Source) -> list[Undelivered]:
    """Return the oldest first."""
    return STATES.load(Undelivered, source)


def begin_attempt(conn: Connection, head: Head, pause_seconds: int) -> bool:
    """Schedule the next attempt in advance. False: the message no longer waits."""
    return BEGIN_ATTEMPT.run(conn, id=head.id, pause_seconds=pause_seconds).rowcount == 1


def record_accepted(conn: Connection, head: Head) -> None:
    DELETE.run(conn, id=head.id)
    record_working(conn, head.target)


def record_failed(conn: Connection, head: Head, error: str, give_up_seconds: int) -> None:
    """Also give up each message of the target that has waited for `give_up_seconds`."""
    SET_ERROR.run(conn, id=head.id, error=error)
    GIVE_UP.run(conn, target=head.target, error=error, seconds=give_up_seconds)


def record_working(conn: Connection, target: str) -> None:
    DELETE_GIVEN_UP.run(conn, target=target)
    make_due(conn, target)


def make_due(conn: Connection, target: str) -> None:
    MAKE_DUE.run(conn, target=target)


def keep_only(conn: Connection, targets: Collection[str]) -> None:
    for target in TARGETS.scalars(conn):
        if target not in targets:
            DELETE_OF_TARGET.run(conn, target=target)
