"""Idempotent requests: a retry with the same `Idempotency-Key` and body gets the first response."""

import hmac
import secrets
from base64 import urlsafe_b64encode
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, TypeVar

from sqlalchemy.exc import IntegrityError

from fleet.ledger.db.database import Database
from fleet.ledger.records.requests import idempotency
from fleet.ledger.records.requests.idempotency import KeptAnswer, Keyed
from fleet.model.errors import Conflict, IdempotencyMismatch

R = TypeVar("R")


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryKey:
    namespace: str
    key: str
    digest: str  # of method, path and body

    def keyed(self, status: int = 201, salt: str = "") -> Keyed:
        return Keyed(namespace=self.namespace, key=self.key, digest=self.digest, status=status, salt=salt)


def once(
    db: Database,
    retry_key: RetryKey | None,
    make: Callable[[Keyed | None], R],
    replay: Callable[[Mapping[str, Any]], R],
    *,
    status: int = 201,
) -> R:
    """Call `make`, or `replay` with the stored response. Raises IdempotencyMismatch if the key had another body."""
    if retry_key is None:
        return make(None)
    return _once(db, retry_key.keyed(status), make, lambda first: replay(first.answer))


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
    """
    if retry_key is None:
        return make(new_secret(), None)

    def derive(salt: str) -> str:
        parts = [salt, *what, retry_key.namespace, retry_key.key, retry_key.digest]
        return urlsafe_b64encode(hmac.digest(secret.encode(), "\0".join(parts).encode(), "sha256")).decode().rstrip("=")

    salt = new_secret()
    keyed = retry_key.keyed(salt=salt)
    if not _stored(db, keyed):  # stored(0.1.0-preview): it has the key in clear, and no revision has the secret
        keyed = replace(keyed, key=hmac.digest(secret.encode(), retry_key.key.encode(), "sha256").hex())
    return _once(db, keyed, lambda key: make(derive(salt), key), lambda first: replay(derive(first.salt), first.answer))


def _once(db: Database, keyed: Keyed, make: Callable[[Keyed], R], replay: Callable[[KeptAnswer], R]) -> R:
    if (first := _stored(db, keyed)) is None:
        try:
            return make(keyed)
        except (Conflict, IntegrityError):
            if (first := _stored(db, keyed)) is None:  # the conflict may be with this request's own first try
                raise
    return replay(first)


def _stored(db: Database, keyed: Keyed) -> KeptAnswer | None:
    first = idempotency.find(db, keyed.namespace, keyed.key)
    if first is not None and first.digest != keyed.digest:
        raise IdempotencyMismatch("this Idempotency-Key was used with another request; use a new key")
    return first


def new_secret() -> str:
    """Return 256 random bits as text without a dot."""
    return secrets.token_urlsafe(32)
