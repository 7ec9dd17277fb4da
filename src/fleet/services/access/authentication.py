"""Exchanges keys and the secrets of sessions for tokens, verifies tokens, and ends them.

A key is `<name>.<secret>`, so a login verifies exactly one hash; an unknown name verifies a dummy hash instead. The key
in `ADMIN_KEY_FILE` is a bare secret, and so is one that its owner chose, which a login finds by its hash.
A node's token is `fleet-node.<node>.<secret>[~<expiry>]`.

The audience of a login's token is the release that issued it, and every older API refuses the token. So a client that
has checked the release at its login changes nothing on a cluster that was rolled back since.

A verified token is cached for `CACHE_SECONDS`, counted from *before* the database read. A revocation commits and then
waits `REVOCATION_SECONDS` before it responds, so no process accepts the key afterwards (docs/adr/0015).
"""

import hashlib
import json
import secrets
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import jwt
from argon2 import PasswordHasher
from argon2.exceptions import InvalidHashError, VerificationError
from sqlalchemy import Connection

from fleet.ledger.capacity import cluster
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_tokens
from fleet.ledger.records import events
from fleet.ledger.records.access import ended_tokens, namespace_keys, namespaces, sign_ins
from fleet.ledger.records.access import sessions as stored_sessions
from fleet.ledger.records.access.namespace_keys import Credential
from fleet.ledger.records.access.namespaces import NamespaceView
from fleet.ledger.records.access.secrets import shared
from fleet.model.access.rights import Rights
from fleet.model.access.session import Session, SessionEnd
from fleet.model.errors import DatabaseUnavailable, Unauthenticated
from fleet.model.nodes.node_token import expiry_us
from fleet.model.request import is_name
from fleet.names import SYSTEM
from fleet.release import RELEASE, is_older
from fleet.services.access import sessions
from fleet.services.access.caller import Caller as Caller  # noqa: PLC0414 - its earlier home
from fleet.services.access.sessions import SessionGrants
from fleet.telemetry import get_logger

if TYPE_CHECKING:
    from fleet.services.access.failed_logins import FailedLogins

TOKEN_SECONDS: Final = 3600
CACHE_SECONDS: Final = 1.0
REVOCATION_SECONDS: Final = 1.1  # exceeds CACHE_SECONDS by more than the clocks of two hosts drift in that time
CLOCK_REFRESH_SECONDS: Final = 60.0
TOKENS_CACHED_MAX: Final = 10_000
CLAIMS_CACHED_MAX: Final = 4096
KEY_CHARACTERS_MAX: Final = 255
BARE_CHARACTERS_MIN: Final = 16
BARE_SECRET_RULE: Final = f"{BARE_CHARACTERS_MIN}-{KEY_CHARACTERS_MAX} printable characters without a dot"
FILE_KEY_PREFIX: Final = "admin-file."
NODE_TOKEN_PREFIX: Final = "fleet-node."  # noqa: S105
INVALID_TOKEN: Final = "the token is missing, not valid or expired; get one from POST /auth"  # noqa: S105
_WRONG_KEY: Final = "the namespace or its key is wrong"
_SUSPENDED: Final = "the key is suspended since a restore of the database; the admin must run `fleet ctl confirm-keys`"
_KEY_CLAIMS: Final = {"ns": str, "key": str, "made": int, "exp": int}
_PERSON_CLAIMS: Final = {"ns": str, "sid": str, "grant": str, "exp": int}

# Secrets are random or long, so a moderate cost is enough. With another cost, no login would find a chosen secret.
_HASHER: Final = PasswordHasher(time_cost=2, memory_cost=19_456, parallelism=1)
_DUMMY_HASH: Final = f"$argon2id$v=19$m={_HASHER.memory_cost},t={_HASHER.time_cost},p=1${'A' * 22}${'A' * 43}"
_log = get_logger(__name__)


class Token(NamedTuple):
    token: str
    expires_in: int
    rights: Rights


def hashed(key: str) -> str:
    return _HASHER.hash(key)


def is_bare_secret(text: str) -> bool:
    has_valid_length = BARE_CHARACTERS_MIN <= len(text) <= KEY_CHARACTERS_MAX
    return has_valid_length and text.isprintable() and "." not in text and text == text.strip()


def hashed_chosen(namespace: NamespaceView, secret: str) -> str:
    """The chosen secrets of a namespace share a salt, so a login computes one hash, however many there are."""
    salt = hashlib.sha256(f"{namespace.name} {namespace.created_at_us}".encode()).digest()[:16]
    return _HASHER.hash(secret, salt=salt)


def matches(key_hash: str, key: str) -> bool:
    try:
        return _HASHER.verify(key_hash, key)
    except (VerificationError, InvalidHashError):
        return False


def find_bare(database: Database, namespace: str, secret: str) -> Credential | None:
    if namespace == SYSTEM:
        for credential in namespace_keys.credentials(database, SYSTEM, "", pattern=f"{FILE_KEY_PREFIX}%"):
            if matches(credential.key_hash, secret):
                return credential
    owner = namespaces.get(database, namespace) or NamespaceView(namespace, created_at_us=0)
    return namespace_keys.credential_with_hash(database, namespace, hashed_chosen(owner, secret))


def selector_of(key: str) -> str:
    """Return 32 bits that distinguish a rotated key's two secrets. They are too few to help guessing."""
    return hashlib.sha256(key.encode()).hexdigest()[:8]


def node_token(node: str, secret: str, expires_at_us: int | None) -> str:
    """The stored hash covers the expiry, so the holder cannot change it."""
    expiry = "" if expires_at_us is None else f"~{expires_at_us}"
    return f"{NODE_TOKEN_PREFIX}{node}.{secret}{expiry}"


def hashed_token(token: str) -> str:
    """Hash a node's token. It has 256 random bits, so a fast hash is enough."""
    return "sha256$" + hashlib.sha256(token.encode()).hexdigest()


def signed_claims(token: str, secret: str) -> Mapping[str, Any] | None:
    """Return the claims of a token that this cluster has signed. It may have expired, and its key may be revoked."""
    try:
        claims = _decoded(token, secret)
    except (jwt.PyJWTError, UnicodeError):
        return None
    required = _PERSON_CLAIMS if "sid" in claims else _KEY_CLAIMS
    return claims if all(type(claims.get(name)) is kind for name, kind in required.items()) else None


cached_claims: Final = lru_cache(CLAIMS_CACHED_MAX)(signed_claims)
"""For a token whose length is limited."""


def _token_id(claims: Mapping[str, Any]) -> str:
    """Not a hash of the token itself: base64 can spell one signature in several ways."""
    return hashlib.sha256(json.dumps(claims, sort_keys=True).encode()).hexdigest()


def _decoded(token: str, secret: str) -> Mapping[str, Any]:
    # PyJWT would check the expiry against this host's clock, not the database's, and the audience for equality.
    return jwt.decode(token, secret, algorithms=["HS256"], options={"verify_exp": False, "verify_aud": False})


def token_secret(database: Database, configured: str) -> str:
    """Return `AUTH_SECRET`, or else a generated secret that all API processes share through the database."""
    if not configured and not database.is_sqlite:
        _log.warning("api.auth_secret_unset", risk="any reader of the database can forge tokens; set AUTH_SECRET")
    return configured or shared(database, "auth", secrets.token_urlsafe(48))


@dataclass
class DatabaseClock:
    """The database's time in seconds since 1970. Hosts' clocks may differ, but tokens must expire on all at once."""

    database: Database
    elapsed: Callable[[], float] = time.monotonic
    _offset: float | None = None
    _read_at: float = 0.0

    def __call__(self) -> float:
        now = self.elapsed()
        if self._offset is None or now - self._read_at >= CLOCK_REFRESH_SECONDS:
            self._read_at = now
            try:
                self._offset = cluster.now_us(self.database) / 1e6 - now
            except DatabaseUnavailable:
                if self._offset is None:
                    raise
        return self.elapsed() + self._offset


@dataclass(repr=False)
class Authenticator:
    """One per process. All processes share `secret` and the time of `clock`; `elapsed` is local and monotonic."""

    database: Database
    secret: str
    clock: Callable[[], float]
    failures: "FailedLogins"
    elapsed: Callable[[], float] = time.monotonic
    after_revocation: Callable[[], None] = lambda: None  # copies it to this host's file; blocks, and never raises
    last_time: float = 0.0  # of `clock`, at the last check of a token; the event loop must not wait for the database
    _cache: dict[str, tuple[Caller, float]] = field(default_factory=dict)

    def login(self, namespace: str, key: str, address: str) -> Token:
        """Return a token. An unknown namespace and a wrong key raise the same error after about the same time."""
        self.failures.refuse(address, namespace)
        if is_name(namespace) and is_bare_secret(key):
            found = find_bare(self.database, namespace, key)
        else:
            found = self._find_named(namespace, key)
        if found is None:
            self.failures.login_failed(address, namespace)
            raise Unauthenticated(_WRONG_KEY)
        if found.suspended:
            raise Unauthenticated(_SUSPENDED)
        seconds = TOKEN_SECONDS if found.left_us is None else min(TOKEN_SECONDS, found.left_us // 1_000_000)
        if seconds < 1:
            raise Unauthenticated(_WRONG_KEY)
        by = Caller(namespace=namespace, key=found.name).by
        sign_ins.record_key(self.database, by, {"namespace": namespace, "key": found.name, "address": address})
        return self._issue({"ns": namespace, "key": found.name, "made": found.created_at_us}, seconds, found.rights)

    def session(self, secret: str, address: str) -> SessionGrants:
        session = self._find_session(secret, address)
        try:
            return sessions.require_usable(self.database, session)
        except Unauthenticated:
            self.failures.token_failed(address)
            raise

    def session_token(self, secret: str, address: str, grant_id: str | None, namespace: str | None) -> Token:
        held = self.session(secret, address)
        grant = held.choose(grant_id, namespace)
        stored_sessions.extend(self.database, held.session)
        claims = {"ns": grant.namespace, "sid": held.session.id, "grant": grant.id}
        return self._issue(claims, TOKEN_SECONDS, grant.rights)

    def sign_out(self, token: str, address: str) -> bool:
        """End a key's token, or a person's session. Return False if it had ended before.

        The token may have expired, because its consoles outlast it.
        """
        claims = signed_claims(token, self.secret)
        if claims is None:
            self.failures.token_failed(address)
            raise Unauthenticated(INVALID_TOKEN)
        if "sid" in claims:
            session = stored_sessions.get(self.database, claims["sid"])
            return session is not None and sessions.end(self.database, session, SessionEnd.SIGNED_OUT)
        if self._credential_of(claims) is None:
            return False
        by = Caller(namespace=claims["ns"], key=claims["key"]).by

        def work(conn: Connection) -> None:
            if not ended_tokens.has_ended(conn, _token_id(claims), claims.get("issued", 0)):
                ended_tokens.end(conn, _token_id(claims))
                events.record(conn, "namespace", claims["ns"], "signed out", {"key": claims["key"]}, by=by)

        self.database.unit(work)
        return True

    def sign_out_session(self, secret: str, address: str) -> bool:
        return sessions.end(self.database, self._find_session(secret, address), SessionEnd.SIGNED_OUT)

    def cached(self, token: str) -> Caller | None:
        """Return the caller of a recently verified token, without blocking."""
        caller, valid_until = self._cache.get(token, (None, 0.0))
        return caller if self.elapsed() < valid_until else None

    def clear_cache(self) -> None:
        self._cache.clear()

    def verify(self, token: str, address: str) -> Caller:
        """Return the caller, or raise Unauthenticated; RateLimited if `address` sent too many invalid tokens."""
        caller = self._verify_node(token) if token.startswith(NODE_TOKEN_PREFIX) else self._verify_signed(token)
        if caller is None:
            self.failures.token_failed(address)
            raise Unauthenticated(INVALID_TOKEN)
        return caller

    def key_is_valid(self, token: str) -> bool:
        """Whether the access behind a token that `verify` has accepted lasts. A connection may outlast its token."""
        claims = _decoded(token, self.secret)
        if "sid" in claims:
            return sessions.caller_of(self.database, claims["sid"], claims["grant"]) is not None
        return self._credential_of(claims) is not None

    def _issue(self, claims: Mapping[str, Any], seconds: int, rights: Rights) -> Token:
        now = self.clock()
        # With `jti`, two logins at one moment have two tokens, and a sign-out ends only one.
        own = {"issued": int(now * 1e6), "exp": int(now) + seconds, "aud": RELEASE, "jti": secrets.token_hex(8)}
        return Token(jwt.encode({**claims, **own}, self.secret, algorithm="HS256"), seconds, rights)

    def _find_session(self, secret: str, address: str) -> Session:
        session = sessions.find(self.database, secret)
        if session is None:
            self.failures.token_failed(address)
            raise sessions.ended(SessionEnd.UNKNOWN)
        return session

    def _find_named(self, namespace: str, key: str) -> Credential | None:
        candidates: list[Credential] = []
        if is_name(namespace) and len(key) <= KEY_CHARACTERS_MAX:
            stored = namespace_keys.credentials(self.database, namespace, key.rpartition(".")[0])
            candidates = [credential for credential in stored if credential.may_match(selector_of(key))]
        if not candidates:
            matches(_DUMMY_HASH, key[:KEY_CHARACTERS_MAX])
        return next((credential for credential in candidates if matches(credential.key_hash, key)), None)

    def _verify_node(self, token: str) -> Caller | None:
        """Not cached, so that a revocation takes effect at once."""
        node = token.removeprefix(NODE_TOKEN_PREFIX).rpartition(".")[0]
        owner = node_tokens.verify(self.database, node, hashed_token(token)) if is_name(node) else None
        if owner is None:
            return None
        expires_at_us = expiry_us(token)
        if expires_at_us is not None and expires_at_us <= self.clock() * 1e6:
            raise Unauthenticated(f"the token expired with the key that created it; run `fleet node token {node}`")
        return Caller(namespace="", node=node, node_id=owner.node_id, node_release=owner.release)

    def _verify_signed(self, token: str) -> Caller | None:
        claims = cached_claims(token, self.secret)
        if claims is None:
            return None
        read_at = self.elapsed()  # before the database read: see the module docstring
        self.last_time = self.clock()
        seconds = min(CACHE_SECONDS, claims["exp"] - self.last_time)
        if seconds <= 0 or is_older(RELEASE, claims.get("aud", RELEASE)):
            raise Unauthenticated(INVALID_TOKEN)  # validly signed, so not counted as a failure
        caller = None
        if "sid" in claims:
            caller = sessions.caller_of(self.database, claims["sid"], claims["grant"])
        elif (credential := self._credential_of(claims)) is not None:
            caller = Caller(
                namespace=claims["ns"],
                key=credential.name,
                secret_created_at_us=credential.created_at_us,
                expires_at_us=credential.expires_at_us,
                rights=credential.rights,
            )
            if credential.left_us is not None:
                seconds = min(seconds, credential.left_us / 1e6)
        if caller is None:
            return None
        if len(self._cache) >= TOKENS_CACHED_MAX:
            self._cache.clear()
        self._cache[token] = (caller, read_at + seconds)
        return caller

    def _credential_of(self, claims: Mapping[str, Any]) -> Credential | None:
        if ended_tokens.has_ended(self.database, _token_id(claims), claims.get("issued", 0)):
            return None
        for credential in namespace_keys.credentials(self.database, claims["ns"], claims["key"]):
            if (credential.name, credential.created_at_us) == (claims["key"], claims["made"]):
                return None if credential.suspended else credential
        return None
