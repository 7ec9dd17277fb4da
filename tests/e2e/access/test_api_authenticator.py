"""The authenticator on a real ledger with a fake clock: tokens expire, and every login does the same work."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Literal

import jwt
import pytest
from argon2 import PasswordHasher
from argon2.exceptions import VerifyMismatchError

from fleet import __version__
from fleet.ledger.capacity import cluster
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespace_keys, namespaces
from fleet.model.access.actor import FLEET
from fleet.model.errors import DatabaseUnavailable, FleetError, Unauthenticated
from fleet.release import RELEASE
from fleet.services.access import authentication
from fleet.services.access.admin_key import ensure_admin_key
from fleet.services.access.authentication import (
    CACHE_SECONDS,
    TOKEN_SECONDS,
    Authenticator,
    DatabaseClock,
    hashed,
    token_secret,
)
from tests.support.api.authenticator_setup import HERE, SECRET, Clock, Counted
from tests.support.databases.quick_schema import migrate_quickly

pytestmark = pytest.mark.system


class Counting(PasswordHasher):
    """Counts the hashes that it computes."""

    computed = 0

    def hash(self, password: str | bytes, *, salt: bytes | None = None) -> str:
        Counting.computed += 1
        return super().hash(password, salt=salt)

    def verify(self, hash: str | bytes, password: str | bytes) -> Literal[True]:  # noqa: A002 - the library's own name
        Counting.computed += 1
        return super().verify(hash, password)


@pytest.fixture
def database(sqlite_url: str) -> Iterator[Database]:
    found = Database(sqlite_url)
    migrate_quickly(found)
    for name in ("tenant", "keyless"):
        namespaces.create(found, name, by=FLEET)
    namespace_keys.create_key(found, "tenant", "k1", namespace_keys.KeySecret(hashed("k1.secret")), by=FLEET)
    namespace_keys.create_key(found, "tenant", "k2", namespace_keys.KeySecret(hashed("k2.secret")), by=FLEET)
    yield found
    found.close()


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def authenticator(database: Database, clock: Clock) -> Authenticator:
    return watched(database, clock)


def watched(
    database: Database, clock: Clock | DatabaseClock, elapsed: Callable[[], float] | None = None, secret: str = SECRET
) -> Authenticator:
    """An authenticator whose machine clock defaults to the fake clock."""
    own = clock if elapsed is None else elapsed
    return Authenticator(database, secret=secret, clock=clock, elapsed=own, failures=Counted())


def test_token_expires_after_one_hour(authenticator: Authenticator, clock: Clock) -> None:
    token = authenticator.login("tenant", "k1.secret", HERE).token
    assert authenticator.verify(token, HERE).namespace == "tenant"

    clock.now += TOKEN_SECONDS - 1
    assert authenticator.verify(token, HERE).namespace == "tenant"
    assert authenticator.cached(token) is not None
    clock.now += 1
    assert authenticator.cached(token) is None
    with pytest.raises(Unauthenticated):
        authenticator.verify(token, HERE)


class Elapsed:
    """A fake monotonic clock."""

    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now


def test_token_expiry_uses_database_clock(database: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "time", lambda: 4_000_000_000.0)
    elapsed = Elapsed()
    one = watched(database, DatabaseClock(database, elapsed), elapsed)
    other = watched(database, DatabaseClock(database, Elapsed()), Elapsed())
    token = one.login("tenant", "k1.secret", HERE).token
    ends_at = jwt.decode(token, options={"verify_signature": False})["exp"]

    assert abs(ends_at - TOKEN_SECONDS - cluster.now_us(database) / 1_000_000) < 60
    assert other.verify(token, HERE).namespace == "tenant"
    # Only the machine's clock has passed the hour. The database's clock is read again after a minute.
    elapsed.now += TOKEN_SECONDS + 1
    assert one.verify(token, HERE).namespace == "tenant"


def test_token_of_a_newer_release_is_refused(database: Database) -> None:
    authenticator = watched(database, DatabaseClock(database, Elapsed()), Elapsed())
    claims = jwt.decode(authenticator.login("tenant", "k1.secret", HERE).token, options={"verify_signature": False})
    older = jwt.encode({**claims, "aud": "0.5.9+r0035"}, SECRET, algorithm="HS256")
    newer = jwt.encode({**claims, "aud": f"{__version__}+r9999"}, SECRET, algorithm="HS256")

    assert claims["aud"] == RELEASE
    assert authenticator.verify(older, HERE).namespace == "tenant"
    with pytest.raises(Unauthenticated):
        authenticator.verify(newer, HERE)


def test_database_clock_advances_during_outage(database: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    elapsed = Elapsed()
    monkeypatch.setattr(cluster, "now_us", lambda _database: 5_000_000)
    clock = DatabaseClock(database, elapsed)
    assert clock() == 5.0

    def away(_database: Database) -> int:
        raise DatabaseUnavailable("away")

    monkeypatch.setattr(cluster, "now_us", away)
    elapsed.now += 61
    assert clock() == 66.0
    monkeypatch.setattr(cluster, "now_us", lambda _database: 100_000_000)
    elapsed.now += 61
    assert clock() == 100.0
    monkeypatch.setattr(cluster, "now_us", away)
    with pytest.raises(DatabaseUnavailable):
        DatabaseClock(database, elapsed)()


def test_cached_token_is_revalidated(authenticator: Authenticator, database: Database, clock: Clock) -> None:
    token = authenticator.login("tenant", "k1.secret", HERE).token
    authenticator.verify(token, HERE)
    namespace_keys.delete_key(database, "tenant", "k1", by=FLEET)

    assert authenticator.cached(token) is not None
    clock.now += CACHE_SECONDS
    assert authenticator.cached(token) is None
    with pytest.raises(Unauthenticated):
        authenticator.verify(token, HERE)


def test_deleting_process_rejects_key_at_once(authenticator: Authenticator, database: Database) -> None:
    token = authenticator.login("tenant", "k1.secret", HERE).token
    authenticator.verify(token, HERE)
    namespace_keys.delete_key(database, "tenant", "k1", by=FLEET)

    authenticator.clear_cache()

    assert authenticator.cached(token) is None


def test_token_signed_with_other_secret_is_refused(authenticator: Authenticator, database: Database) -> None:
    other = watched(database, Clock(), secret="x" * 40)

    with pytest.raises(Unauthenticated):
        other.verify(authenticator.login("tenant", "k1.secret", HERE).token, HERE)


@pytest.mark.parametrize(
    "meant",
    [{"ns": ["system"]}, {"ns": None}, {"key": 1}, {"made": "1"}, {"made": 1.0}, {"exp": "9999999999"}, {"exp": True}],
)
def test_token_with_invalid_claims_is_refused(authenticator: Authenticator, meant: dict[str, Any]) -> None:
    claims = jwt.decode(authenticator.login("tenant", "k1.secret", HERE).token, options={"verify_signature": False})

    with pytest.raises(Unauthenticated):
        authenticator.verify(jwt.encode({**claims, **meant}, SECRET, algorithm="HS256"), HERE)


@pytest.mark.parametrize(
    ("namespace", "key"),
    [
        ("tenant", "k1.wrong"),
        ("tenant", "absent.secret"),
        ("tenant", "k2"),
        ("keyless", "k1.secret"),
        ("absent", "k1.secret"),
        ("a b", "k1.secret"),
        ("absent", "x" * 10_000),
        ("tenant", "long enough to be chosen"),
        ("absent", "long enough to be chosen"),
    ],
)
def test_every_failed_login_computes_exactly_one_hash(
    authenticator: Authenticator, monkeypatch: pytest.MonkeyPatch, namespace: str, key: str
) -> None:
    monkeypatch.setattr(authentication, "_HASHER", Counting(time_cost=1, memory_cost=8, parallelism=1))
    before = Counting.computed

    with pytest.raises(Unauthenticated) as refused:
        authenticator.login(namespace, key, HERE)

    assert Counting.computed - before == 1
    assert refused.value.detail == "the namespace or its key is wrong"


def test_keys_are_stored_as_argon2id_hashes(database: Database) -> None:
    (stored,) = namespace_keys.credentials(database, "tenant", "k1")

    assert stored.key_hash.startswith("$argon2id$")
    assert "secret" not in stored.key_hash


def test_token_secret_is_created_once_for_all_processes(ledger_url: str) -> None:
    database, other = Database(ledger_url), Database(ledger_url)
    migrate_quickly(database)

    first, second = token_secret(database, ""), token_secret(other, "")
    other.close()
    database.close()

    assert first == second
    assert len(first) >= 40
    assert token_secret(database, "configured" * 4) == "configured" * 4


def test_admin_key_file_is_made_once_and_kept(database: Database, tmp_path: Path, clock: Clock) -> None:
    path = tmp_path / "deep" / "admin.key"

    ensure_admin_key(database, path, "host-a")
    key = path.read_text().strip()
    ensure_admin_key(database, path, "host-a")

    assert path.read_text().strip() == key
    assert path.stat().st_mode & 0o777 == 0o600
    authenticator = watched(database, clock)
    token = authenticator.login("system", key, HERE).token
    assert authenticator.verify(token, HERE).scope is None


def test_each_machine_may_have_key_file_of_its_own(database: Database, tmp_path: Path, clock: Clock) -> None:
    ensure_admin_key(database, tmp_path / "a.key", "host-a")
    ensure_admin_key(database, tmp_path / "b.key", "host-b")

    authenticator = watched(database, clock)
    for name in ("a.key", "b.key"):
        assert authenticator.login("system", (tmp_path / name).read_text().strip(), HERE).expires_in == TOKEN_SECONDS


@pytest.mark.parametrize(
    "content", ["", "short", "with.a.dot.in.a.long.key", "two\nlines of sixteen characters", "x" * 300]
)
def test_key_file_without_usable_key_is_reported(database: Database, tmp_path: Path, content: str) -> None:
    path = tmp_path / "admin.key"
    path.write_text(content)

    with pytest.raises(FleetError, match="holds no usable key"):
        ensure_admin_key(database, path, "host")


def test_key_file_creation_failure_is_reported(database: Database, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")

    with pytest.raises(FleetError, match="ADMIN_KEY_FILE"):
        ensure_admin_key(database, tmp_path / "file" / "admin.key", "host")


def test_dummy_hash_costs_as_much_as_real_one() -> None:
    assert not authentication._HASHER.check_needs_rehash(authentication._DUMMY_HASH)
    with pytest.raises(VerifyMismatchError):
        authentication._HASHER.verify(authentication._DUMMY_HASH, "key")
