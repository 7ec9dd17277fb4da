"""Eight concurrent claims over HTTP: one succeeds and seven get the documented error.

On MariaDB a lock is held until the requests wait for it, so that they race. A round in which some arrive late must also
be answered correctly, but does not count. SQLite has one writer, so it only shows that any order gives correct
responses. The ledger tests use unguarded variants to show that the races are real.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial

import httpx
import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from tests.e2e.limits.claim_requests import claims_of, give_back, path
from tests.servers import wait_until
from tests.support.api.served import ANSWER_SECONDS_MAX, As, Served, assert_problem
from tests.support.databases.row_locks import open_transaction, waiting
from tests.support.scale.sizes import sized

EIGHT = 8
ROUNDS = sized(2, soak=4)
BLOCK_SECONDS_MAX = 5
"""How long the first requests may be blocked. A little later they would time out."""

NODE = "raced"
HOLD_CLUSTER = Sql("UPDATE cluster_capacity SET updated_at = updated_at WHERE id = 1")
BODY = {"limit_memory_mb": 0, "limit_disk_gb": 0, "expires_in_seconds": 3600}


@pytest.fixture(scope="module", autouse=True)
def node(served: Served) -> None:
    served.node(NODE)


@pytest.fixture
def callers(served: Served, admin: As) -> Iterator[list[As]]:
    """Eight admin clients with separate connections."""
    with ExitStack() as stack:
        yield [stack.enter_context(As.with_token(served.client(), admin.token)) for _ in range(EIGHT)]


@pytest.fixture
def made(admin: As) -> Iterator[list[str]]:
    """The test's namespaces. Their claims are deleted afterwards to free capacity for other tests."""
    names: list[str] = []
    yield names
    for name in names:
        give_back(admin, name)


@contextmanager
def held(served: Served) -> Iterator[Callable[[int], bool]]:
    """Lock the cluster row and yield a function that waits until enough requests are blocked.

    Indirectly blocked requests count too. The function returns whether they arrived in time.
    """
    database = Database(served.database_url)
    if database.is_sqlite:
        database.close()
        yield lambda _count: True
        return
    with open_transaction(database) as conn:
        HOLD_CLUSTER.run(conn)
        yield partial(in_line, database)
    database.close()


def in_line(database: Database, count: int) -> bool:
    try:
        wait_until(lambda: waiting(database) >= count, seconds=BLOCK_SECONDS_MAX, what=f"{count} stand in line")
    except TimeoutError:
        return False
    return True


def at_once(
    served: Served, callers: list[As], names: list[str], cpus: int, stand: int = EIGHT, **headers: str
) -> tuple[list[httpx.Response], bool]:
    """Send one claim per caller behind a lock, and release it once enough requests wait.

    Return the responses and whether the requests raced.
    """
    body = {**BODY, "limit_cpus": cpus}
    with ThreadPoolExecutor(EIGHT) as pool:
        with held(served) as until_in_line:
            asked = [
                pool.submit(caller.post, path(name), body, **headers)
                for caller, name in zip(callers, names, strict=True)
            ]
            raced = until_in_line(stand)
        return [answer.result(ANSWER_SECONDS_MAX) for answer in asked], raced


def new_namespaces(admin: As, new_name: Callable[[str], str], made: list[str], count: int) -> list[str]:
    names = [new_name("race") for _ in range(count)]
    for name in names:
        assert admin.post("/auth/namespaces", {"name": name}).status_code == 201
    made += names
    return names


def left_cpus(admin: As) -> int:
    """Return the claimable CPUs, which depend on other tests' nodes and instances."""
    found = admin.get("/admin/cluster-capacity").json()
    return int(found["total_cpus"] - found["claimed_cpus"] - found["unclaimed_used_cpus"] - found["overage_cpus"])


def test_race_for_last_capacity_has_one_winner_and_seven_507s(
    served: Served, admin: As, callers: list[As], made: list[str], new_name: Callable[[str], str]
) -> None:
    raced = 0
    while raced < ROUNDS:
        names = new_namespaces(admin, new_name, made, EIGHT)
        last = left_cpus(admin)
        assert last > 0
        answers, all_blocked = at_once(served, callers, names, last)
        raced += all_blocked

        assert Counter(answer.status_code for answer in answers) == {201: 1, 507: EIGHT - 1}
        for answer in answers:
            if answer.status_code == 507:
                document = assert_problem(answer, 507, "claim_capacity")
                [cpus] = [item for item in document["dimensions"] if item["exceeded"]]
                assert (cpus["dimension"], cpus["requested"], cpus["shortfall"]) == ("cpus", last, last)
                assert f"requested {last}" in document["detail"]
        assert left_cpus(admin) == 0
        for name in names:
            give_back(admin, name)
        assert left_cpus(admin) == last


def test_race_in_one_namespace_creates_one_claim_named_to_losers(
    served: Served, admin: As, callers: list[As], made: list[str], new_name: Callable[[str], str]
) -> None:
    raced = 0
    while raced < ROUNDS:
        [name] = new_namespaces(admin, new_name, made, 1)
        before = left_cpus(admin)
        answers, all_blocked = at_once(served, callers, [name] * EIGHT, 1)
        raced += all_blocked

        assert Counter(answer.status_code for answer in answers) == {201: 1, 409: EIGHT - 1}
        [won] = [answer.json() for answer in answers if answer.status_code == 201]
        reported = {
            assert_problem(answer, 409, "claim_exists")["claim"] for answer in answers if answer.status_code == 409
        }
        assert reported == {won["uuid"]}
        assert claims_of(admin, name) == [won]
        assert left_cpus(admin) == before - 1


def test_race_with_one_idempotency_key_creates_one_claim(
    served: Served, admin: As, callers: list[As], made: list[str], new_name: Callable[[str], str]
) -> None:
    raced = 0
    while raced < ROUNDS:
        [name] = new_namespaces(admin, new_name, made, 1)
        before = left_cpus(admin)
        answers, both_blocked = at_once(served, callers, [name] * EIGHT, 1, stand=2, Idempotency_Key=name)
        raced += both_blocked

        [claim] = claims_of(admin, name)
        for answer in answers:
            if answer.status_code == 201:
                assert answer.json() == claim
                assert answer.headers["location"] == f"{path(name)}/{claim['uuid']}"
            else:
                assert answer.headers["retry-after"] == "1"
                assert_problem(answer, 409, "conflict")
        assert 201 in {answer.status_code for answer in answers}
        again = [caller.post(path(name), {**BODY, "limit_cpus": 1}, Idempotency_Key=name) for caller in callers]
        assert [answer.json() for answer in again] == [claim] * EIGHT
        assert left_cpus(admin) == before - 1
