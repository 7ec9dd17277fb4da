"""The secrets that were ended before their time. Each revocation adds its row in its own transaction.

No row ever changes, so two copies of this table are merged by their union (docs/adr/0089). Only a sign-out goes,
once that which it has ended would have expired anyway.
"""

import hashlib
from collections.abc import Iterable
from enum import StrEnum
from typing import Any, Final, NamedTuple

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Insert, Source, Sql

AT_ONCE: Final = 0

INSERT = Insert("INSERT {ignore} INTO revocations (kind, subject, ends_at) VALUES (:kind, :subject, :ends_at_us)")
ALL = Sql("SELECT kind, subject, ends_at FROM revocations")
COUNT = Sql("SELECT COUNT(*) FROM revocations")
FORGET = Sql("DELETE FROM revocations WHERE kind = :kind AND ends_at < {now}")


class Kind(StrEnum):
    """The comments name the subject. The files of the control hosts store these values."""

    SECRET = "secret"  # `secret_subject`  # noqa: S105
    NODE_TOKEN = "node_token"  # `token_subject`  # noqa: S105
    DELETED_FILE_KEY = "deleted_file_key"  # the hash of a key in `ADMIN_KEY_FILE`, which no API may register again
    REPLACED_FILE_KEY = "replaced_file_key"  # likewise, but another host may still have that key
    CERTIFICATE = "certificate"  # HOST SERIAL ISSUER; see `nodes/node_certificates.py`
    GRANT = "grant"  # its id
    PROVIDER = "provider"  # the id of the identity provider's settings
    SIGN_OUT = "sign_out"  # the id of a session or of a token; the row may go after `ends_at_us`
    GAP = "gap"  # a random name; revocations before this row may be missing
    API_HOST = "api_host"  # a host whose API may answer revocations until `ends_at_us`


class Revocation(NamedTuple):
    kind: str
    subject: str
    ends_at_us: int = AT_ONCE

    def is_outdated(self, now_us: int) -> bool:
        return self.kind == Kind.SIGN_OUT and self.ends_at_us < now_us


def secret_subject(key_hash: str, created_at_us: int) -> str:
    """A secret that its owner chooses again has the same hash, but another time."""
    return hashlib.sha256(f"{key_hash} {created_at_us}".encode()).hexdigest()


def token_subject(token_digest: str) -> str:
    return hashlib.sha256(token_digest.encode()).hexdigest()


def add(conn: Connection, revocations: Iterable[Revocation]) -> None:
    batch = Batch(conn)
    for revocation in revocations:
        INSERT.into(batch, revocation._asdict(), kind=str(revocation.kind))
    batch.send()


def add_key(conn: Connection, key: Any, ends_at_us: int = AT_ONCE) -> None:
    """Record the end of both secrets in a row of `namespace_keys`. Only the current one lasts until `ends_at_us`."""
    ended = [Revocation(Kind.SECRET, secret_subject(key.key_hash, key.created_at), ends_at_us)]
    if key.former_hash:
        ended.append(Revocation(Kind.SECRET, secret_subject(key.former_hash, key.former_created_at)))
    add(conn, ended)


def add_token(conn: Connection, token_digest: str) -> None:
    if token_digest:
        add(conn, [Revocation(Kind.NODE_TOKEN, token_subject(token_digest))])


def forget_outdated(conn: Connection) -> None:
    FORGET.run(conn, kind=str(Kind.SIGN_OUT))


def read(source: Source) -> frozenset[Revocation]:
    return frozenset(Revocation(row["kind"], row["subject"], row["ends_at"]) for row in ALL.all(source))


def count(db: Database) -> int:
    return int(COUNT.scalar(db))
