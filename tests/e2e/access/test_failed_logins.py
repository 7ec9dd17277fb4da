"""The rate limit on failed authentication affects only the callers that exceed it."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator

import pytest
import redis

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.errors import RateLimited
from fleet.queue.connection import connect
from fleet.services.access import failed_logins
from fleet.services.access.failed_logins import (
    ADDRESS_MAX,
    PAIR_MAX,
    REDIS_PAUSE_SECONDS,
    REDIS_SECONDS,
    TOKENS_MAX,
    WINDOW_SECONDS,
    FailedLogins,
    FailureCounter,
)
from tests.servers import RedisServer, free_port, wait_until
from tests.support.databases.quick_schema import migrate_quickly

HERE, THERE = "192.0.2.1", "192.0.2.2"
PAIR = "logins_to_one_namespace"
Made = Callable[..., FailedLogins]
PATIENT_SECONDS = 10.0
"""The Redis timeout when timing is not under test: a late reply would cause a separate in-memory count."""

HANG_SECONDS = 2.0
"""The Redis timeout in the hang test. It must also suffice for a reply on a busy machine."""


def each_waits(seconds: float) -> float:
    """Return the minimum time for these failures if each waits for Redis twice: to check and to count."""
    return PAIR_MAX * 2 * seconds


class BurstRecorder:
    """Records the reported bursts in order."""

    def __init__(self) -> None:
        self.bursts: list[FailureCounter] = []

    def __call__(self, burst: FailureCounter) -> None:
        self.bursts.append(burst)


@pytest.fixture
def recorder() -> BurstRecorder:
    return BurstRecorder()


def counting(client: redis.Redis | None, recorder: BurstRecorder) -> FailedLogins:
    return FailedLogins(client, recorder, time.time)


@pytest.fixture(params=["redis", "memory"])
def made(request: pytest.FixtureRequest, recorder: BurstRecorder) -> Iterator[Callable[[], FailedLogins]]:
    """Create one counter per simulated process. Without Redis, each counts locally."""
    if request.param == "memory":
        one = counting(None, recorder)
        yield lambda: one
        return
    url = request.getfixturevalue("redis_url")
    yield lambda: counting(connect(url, hasty_seconds=PATIENT_SECONDS), recorder)


def fail(failures: FailedLogins, times: int, address: str = HERE, namespace: str = "tenant") -> None:
    for _ in range(times):
        failures.refuse(address, namespace)
        failures.login_failed(address, namespace)


def refused(failures: FailedLogins, address: str = HERE, namespace: str = "tenant") -> RateLimited | None:
    try:
        failures.refuse(address, namespace)
    except RateLimited as error:
        return error
    return None


def test_caller_over_limit_waits_until_window_ends(made: Made, recorder: BurstRecorder) -> None:
    failures, began = made(), time.monotonic()
    fail(failures, PAIR_MAX)

    error = refused(failures)

    assert error is not None
    # Redis and the response use whole seconds.
    least = WINDOW_SECONDS - (time.monotonic() - began) - 2
    assert least <= error.extra["retry_after_seconds"] <= WINDOW_SECONDS
    assert str(error.extra["retry_after_seconds"]) in error.detail
    with pytest.raises(RateLimited):
        failures.refuse_known(HERE, "tenant")


def test_processes_count_together(made: Made) -> None:
    one, other = made(), made()
    fail(one, PAIR_MAX // 2)
    fail(other, PAIR_MAX - PAIR_MAX // 2)

    assert refused(one) is not None
    assert refused(other) is not None


def test_lockout_affects_only_one_namespace_and_address(made: Made) -> None:
    failures = made()
    fail(failures, PAIR_MAX)
    for _ in range(ADDRESS_MAX * 3):
        assert refused(failures) is not None

    assert refused(failures, HERE, "other") is None
    assert refused(failures, THERE, "tenant") is None


def test_admin_is_never_locked_out_from_another_address(made: Made) -> None:
    failures = made()
    for at in range(60):
        attacker = f"198.51.100.{at}"
        fail(failures, PAIR_MAX, attacker, "system")
        assert refused(failures, attacker, "system") is not None

    assert refused(failures, THERE, "system") is None


def test_address_that_tries_many_namespaces_is_stopped_in_all(made: Made) -> None:
    failures = made()
    for at in range(ADDRESS_MAX):
        fail(failures, 1, HERE, f"ns-{at}")

    assert refused(failures, HERE, "never-tried") is not None
    assert refused(failures, THERE, "never-tried") is None


def test_invalid_names_share_one_counter(made: Made) -> None:
    failures = made()
    for at in range(PAIR_MAX):
        fail(failures, 1, HERE, f"no name {at}")

    assert refused(failures, HERE, "<another>") is not None
    assert refused(failures, HERE, "tenant") is None


def test_bad_tokens_have_separate_limit(made: Made) -> None:
    failures = made()
    for _ in range(TOKENS_MAX):
        failures.token_failed(HERE)

    with pytest.raises(RateLimited):
        failures.token_failed(HERE)
    failures.token_failed(THERE)
    assert refused(failures) is None


def test_window_ends(made: Made, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failed_logins, "WINDOW_SECONDS", 1)
    monkeypatch.setitem(failed_logins.BUDGETS, PAIR, (2, "too many"))
    failures = made()

    def used_up() -> bool:
        failures.login_failed(HERE, "tenant")
        return refused(failures) is not None

    # On a busy machine a window may be over between two failures: then the next one is tried.
    wait_until(used_up, seconds=60, what="a window is used up")
    wait_until(lambda: refused(failures) is None, seconds=60, what="the window ends")


def test_exhausted_budget_is_reported_once(made: Made, recorder: BurstRecorder) -> None:
    one, other = made(), made()
    for failures in (one, other) * PAIR_MAX:
        # Past the refusal: as when several processes verify at the same moment.
        failures.login_failed(HERE, "tenant")

    assert recorder.bursts == [FailureCounter(budget=PAIR, address=HERE, namespace="tenant")]


@pytest.mark.parametrize(
    ("address", "group"),
    [
        ("192.0.2.1", "192.0.2.1"),
        ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::/64"),
        ("::ffff:192.0.2.1", "192.0.2.1"),
        ("fe80::1%eth0", "fe80::/64"),
        ("", "unknown"),
        ("testclient", "unknown"),
    ],
)
def test_ipv6_callers_are_counted_by_network(address: str, group: str) -> None:
    assert failed_logins.grouped(address) == group


def test_redis_outage_delays_once_and_fails_no_login(recorder: BurstRecorder) -> None:
    failures = counting(connect(f"redis://127.0.0.1:{free_port()}", hasty_seconds=REDIS_SECONDS), recorder)
    began = time.monotonic()
    fail(failures, PAIR_MAX)

    assert refused(failures) is not None
    assert time.monotonic() - began < each_waits(REDIS_SECONDS)


def answers(server: RedisServer) -> bool:
    with contextlib.closing(server.connect()) as client:
        try:
            return bool(client.ping())
        except redis.RedisError:
            return False


def test_redis_that_hangs_is_waited_for_once_and_used_again_later(
    own_redis: RedisServer, recorder: BurstRecorder
) -> None:
    now = [1000.0]
    failures = FailedLogins(
        connect(own_redis.url(), hasty_seconds=HANG_SECONDS),
        elapsed=lambda: now[0],
        on_limit=recorder,
        wall_clock=time.time,
    )
    fail(failures, 1)
    own_redis.pause()
    try:
        began = time.monotonic()
        fail(failures, PAIR_MAX)
        took = time.monotonic() - began
        assert refused(failures) is not None
    finally:
        own_redis.resume()

    assert took < each_waits(HANG_SECONDS)
    wait_until(lambda: answers(own_redis), seconds=60, what="Redis answers again")
    # What was counted in Redis before is not lost, and another process's failures are seen again.
    now[0] += REDIS_PAUSE_SECONDS + WINDOW_SECONDS
    assert refused(failures) is None
    fail(failures, PAIR_MAX - 1)
    assert refused(failures) is not None


def test_redis_holds_no_key_and_no_token(redis_url: str, recorder: BurstRecorder) -> None:
    client = connect(redis_url)
    failures = counting(connect(redis_url, hasty_seconds=PATIENT_SECONDS), recorder)
    fail(failures, 1)
    failures.token_failed(HERE)

    names = sorted(name.decode() for name in client.scan_iter())

    assert names == [
        f"fleet:failed-logins:{kind}"
        for kind in (f"logins/{HERE}/", f"logins_to_one_namespace/{HERE}/tenant", f"tokens/{HERE}/")
    ]
    assert all(0 < client.ttl(name) <= WINDOW_SECONDS for name in names)
    client.close()


def test_burst_that_cannot_be_recorded_fails_no_login() -> None:
    database = Database(f"mysql+pymysql://root@127.0.0.1:{free_port()}/nowhere")
    burst = FailureCounter(budget=PAIR, address=HERE, namespace="tenant")

    failed_logins.record_limit(database, burst)

    database.close()


def test_burst_on_unknown_namespace_is_cluster_event(ledger_url: str) -> None:
    database = Database(ledger_url)
    migrate_quickly(database)
    namespaces.create(database, "tenant", by=FLEET)
    for budget, namespace in ((PAIR, "tenant"), (PAIR, "absent"), ("logins", "")):
        failed_logins.record_limit(database, FailureCounter(budget=budget, address=HERE, namespace=namespace))

    with database.read() as conn:
        found = Sql("SELECT object_type, object_id FROM events WHERE message = :m ORDER BY id")
        timelines = [tuple(row) for row in found.run(conn, m=failed_logins.MESSAGE)]
    database.close()

    assert timelines == [("namespace", "tenant"), *[("cluster", failed_logins.TIMELINE)] * 2]
