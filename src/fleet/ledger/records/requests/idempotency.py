"""Idempotency keys. A key is written in the transaction of its change, so only successes are kept, for a day."""

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError, IntegrityError

from fleet.ledger.db.database import Database
from fleet.ledger.db.driver_errors import LOCK_WAIT_TIMEOUT, error_number
from fleet.ledger.db.statements import Insert, Sql, from_row, to_json
from fleet.model.errors import RequestInProgress

KEPT_SECONDS = 86_400
_SALT = "salt of its secret"  # a stored field name
_KEY = "WHERE namespace = :namespace AND idempotency_key = :key"
_EXPIRED = f"created_at <= {{now}} - {KEPT_SECONDS * 1_000_000}"
# A duplicate waits for the first request only briefly, because it holds locks that others need.
_SHORT_WAIT = "innodb_lock_wait_timeout = 1"

FIND = Sql(f"SELECT digest, status, answer FROM idempotency_keys {_KEY} AND NOT ({_EXPIRED})")
SET_ANSWER = Sql(f"UPDATE idempotency_keys SET answer = :answer {_KEY}")
DELETE_EXPIRED = Sql(f"DELETE FROM idempotency_keys {_KEY} AND {_EXPIRED}", _SHORT_WAIT)
TAKEN = Sql("""
    SELECT namespace, idempotency_key FROM idempotency_keys WHERE namespace IN :namespaces AND idempotency_key IN :keys
""")
INSERT = Insert(
    """INSERT INTO idempotency_keys (namespace, idempotency_key, digest, status, answer, created_at)
    VALUES (:namespace, :key, :digest, :status, :answer, {now})""",
    _SHORT_WAIT,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Keyed:
    namespace: str  # of the caller
    key: str
    digest: str  # of the request
    status: int  # the HTTP status of a success
    salt: str = ""  # a retry derives the secret in the answer from it again


@dataclass(frozen=True, slots=True, kw_only=True)
class KeptAnswer:
    digest: str
    status: int
    answer: Mapping[str, Any]
    salt: str = ""


def find(db: Database, namespace: str, key: str) -> KeptAnswer | None:
    if (row := FIND.first(db, namespace=namespace, key=key)) is None:
        return None
    answer = json.loads(row["answer"])
    return from_row(KeptAnswer, row, salt=answer.pop(_SALT, ""), answer=answer)


def taken(db: Database, keys: Collection[tuple[str, str]]) -> set[tuple[str, str]]:
    """Return the pairs of namespace and key that have a row, expired or not."""
    rows = TAKEN.all(db, namespaces={name for name, _ in keys}, keys={key for _, key in keys}) if keys else []
    return {(row["namespace"], row["idempotency_key"]) for row in rows} & set(keys)


def row_of(keyed: Keyed, answer: Mapping[str, Any]) -> dict[str, Any]:
    row = {"namespace": keyed.namespace, "key": keyed.key, "digest": keyed.digest, "status": keyed.status}
    return {**row, "answer": to_json({**answer, _SALT: keyed.salt} if keyed.salt else dict(answer))}


def keep(conn: Connection, keyed: Keyed | None, answer: Mapping[str, Any]) -> None:
    """Write a key and its answer. A key in use raises `IntegrityError`, or `RequestInProgress` before its commit."""
    if keyed is None:
        return
    row = row_of(keyed, answer)
    try:
        try:
            INSERT.run(conn, row)
        except IntegrityError:
            # Read first: concurrent duplicates hold shared locks on the row and would deadlock in the DELETE.
            if FIND.first(conn, **row):
                raise
            DELETE_EXPIRED.run(conn, row)
            INSERT.run(conn, row)
    except DBAPIError as error:
        if error_number(error) != LOCK_WAIT_TIMEOUT:
            raise
        message = "the first request with this Idempotency-Key has not ended yet; try again in a second"
        raise RequestInProgress(message) from error
