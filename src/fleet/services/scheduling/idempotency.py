"""One answer for one key: a retry with the same `Idempotency-Key` and body gets the first answer again."""

from __future__ import annotations

import hashlib
import hmac
from base64 import urlsafe_b64encode
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, TypeVar

from sqlalchemy.exc import IntegrityError

from fleet.ledger.db.database import Database
from fleet.ledger.records import idempotency
from fleet.ledger.records.idempotency import KeptAnswer, Keyed
from fleet.model.errors import Conflict, IdempotencyMismatch
from fleet.services.access.authentication import new_secret

R = TypeVar("R")


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryKey:
    """What a caller sent: `digest` is over the verb, the path and the body."""

    namespace: str
    key: str
    digest: str

    def keyed(self, status: int = 201, salt: str = "") -> Keyed:
        """Return the key as the ledger stores it with a success."""
        return Keyed(namespace=self.namespace, key=self.key, digest=self.digest, status=status, salt=salt)


def once(
    db: Database,
    retry_key: RetryKey | None,
    make: Callable[[Keyed | None], R],
    replay: Callable[[Mapping[str, Any]], R],
    *,
    status: int = 201,
) -> R:
    """Make something, or answer what a request with the same key made before.

    Raises:
        IdempotencyMismatch: the key came with another body.
    """
    if retry_key is None:
        return make(None)
    return _once(db, retry_key, make, lambda kept: replay(kept.answer), status=status, salt="")


def once_secret(
    db: Database,
    retry_key: RetryKey | None,
    *what: str,
    secret: str,
    make: Callable[[str, Keyed | None], R],
    replay: Callable[[str, Mapping[str, Any]], R],
) -> R:
    """Like `once`, for a request that generates a secret. Both functions receive that secret.

    It is never stored: a retry derives it again from `secret`, a stored salt and the caller's Idempotency-Key. Only a
    hash of that key is stored, so the database and `secret` together do not reveal it. Each new answer gets a new
    salt, so reusing an expired Idempotency-Key cannot bring back a revoked secret.

    Raises:
        IdempotencyMismatch: the key came with another body.
    """
    if retry_key is None:
        return make(new_secret(), None)
    salt = new_secret()
    hashed = replace(retry_key, key=hmac.new(secret.encode(), retry_key.key.encode(), hashlib.sha256).hexdigest())
    return _once(
        db,
        retry_key if _kept(db, retry_key) else hashed,  # earlier versions stored the key in clear
        lambda keyed: make(_derived(secret, retry_key, salt, *what), keyed),
        lambda kept: replay(_derived(secret, retry_key, kept.salt, *what), kept.answer),
        status=201,
        salt=salt,
    )


def _once(
    db: Database,
    retry_key: RetryKey,
    make: Callable[[Keyed], R],
    replay: Callable[[KeptAnswer], R],
    *,
    status: int,
    salt: str,
) -> R:
    kept = _kept(db, retry_key)
    if kept is not None:
        return replay(kept)
    try:
        return make(retry_key.keyed(status, salt))
    except (Conflict, IntegrityError):
        # Whoever was faster may have been this very request's first try.
        kept = _kept(db, retry_key)
        if kept is None:
            raise
        return replay(kept)


def _derived(secret: str, retry_key: RetryKey, *what: str) -> str:
    """Return 256 bits that a retry finds again, and that nobody without `secret` does."""
    parts = [*what, retry_key.namespace, retry_key.key, retry_key.digest]
    digest = hmac.new(secret.encode(), "\0".join(parts).encode(), hashlib.sha256).digest()
    return urlsafe_b64encode(digest).decode().rstrip("=")


def _kept(db: Database, retry_key: RetryKey) -> KeptAnswer | None:
    kept = idempotency.find(db, retry_key.namespace, retry_key.key)
    if kept is None:
        return None
    if kept.digest != retry_key.digest:
        raise IdempotencyMismatch(
            "this Idempotency-Key came with another request before; use a new key for a new request"
        )
    return kept
