"""Granting, changing, deleting, folding and cascading a claim are atomic and apply at most once under faults."""

from __future__ import annotations

import json
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pymysql
import pytest
from pymysql.connections import Connection
from sqlalchemy.exc import DBAPIError

from fleet.ledger.checks import namespace_cleanup
from fleet.ledger.checks.namespace_cleanup import Cleaned
from fleet.ledger.checks.verify import verify
from fleet.ledger.claims import claim_charges, claim_grants, claim_views
from fleet.ledger.claims.claim_grants import Granted
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import leases
from fleet.model.access.actor import FLEET
from fleet.model.errors import ClaimDeleteFailed, DatabaseUnavailable
from tests.servers import MariaDBServer, wait_until
from tests.support.databases.commit_proxy import Cut, Wire
from tests.support.databases.error_injection import Fault, Injector, error, lost
from tests.support.databases.row_locks import lock_wait_seen
from tests.support.ledger import claim_setup, fleet_setup
from tests.support.ledger.fleet_setup import ask

RETRIED = (1020, 1213, 1205)
NO_TABLE = 1146
MESSAGES = {
    "grant": "db record created",
    "change": "namespace claim changed",
    "delete": "namespace claim deleted, capacity returned",
    "fold": "namespace claim expired, usage folded",
    "clean": "namespace claim deleted, capacity returned",
}


@dataclass(frozen=True, slots=True)
class Act:
    """A claim action: `do` runs it, `done` checks the ledger for it, and `answer` is the expected result."""

    claim: str
    do: Callable[[Database], Any]
    done: Callable[[], bool]
    answered: Callable[[Any], bool]


def of_fresh_namespace(db: Database, node_id: int) -> str:
    """A namespace with two instances charged to the cluster."""
    [name] = claim_setup.new_namespaces(db, 1)
    for cpus in (1, 2):
        fleet_setup.admitted(db, ask(node_id, cpus=cpus, namespace=name))
    return name


def grant(db: Database, node_id: int) -> Act:
    name, claim = of_fresh_namespace(db, node_id), str(uuid.uuid4())
    return Act(
        claim,
        lambda db: claim_setup.grant(db, name, 4, 100, claim=claim),
        lambda: claim_setup.active_of(db, name) == [claim] and fleet_setup.claim_row(db, claim)["used_cpus"] == 3,
        lambda answer: isinstance(answer, Granted) and answer.uuid == claim,
    )


def change(db: Database, node_id: int) -> Act:
    name = of_fresh_namespace(db, node_id)
    claim = claim_setup.granted(db, name, 4, 100).uuid
    return Act(
        claim,
        lambda db: claim_grants.change(db, claim, {"cpus": 6, "memory_mb": 50}, by=FLEET),
        lambda: [fleet_setup.claim_row(db, claim)[name] for name in ("limit_cpus", "limit_memory_mb")] == [6, 50],
        lambda answer: isinstance(answer, Granted) and answer.limits.cpus == 6,
    )


def delete(db: Database, node_id: int) -> Act:
    name = of_fresh_namespace(db, node_id)
    claim = claim_setup.granted(db, name, 4, 100).uuid
    return Act(
        claim,
        lambda db: claim_grants.delete(db, claim, by="test"),
        lambda: claim_setup.active_of(db, name) == [],
        lambda answer: answer is not None and (answer.uuid, answer.used.cpus) == (claim, 3),
    )


ENDED: list[Granted] = []


def fold(db: Database, node_id: int) -> Act:
    claim = ENDED.pop().uuid
    return Act(
        claim,
        lambda db: db.unit(lambda conn: claim_charges.fold_expired(conn, claim)),
        lambda: fleet_setup.claim_row(db, claim)["folded"] == 1,
        lambda answer: isinstance(answer, bool),
    )


def clean(db: Database, node_id: int) -> Act:
    [name] = claim_setup.new_namespaces(db, 1)
    claim = claim_setup.granted(db, name, 4, 100).uuid
    assert namespaces.delete(db, name, by=FLEET)
    lease = leases.acquire(db, "reconciler", "test", 600) or leases.LeaderLease("reconciler", "test", 1)
    return Act(
        claim,
        lambda db: namespace_cleanup.clean(db, lease, 0),
        lambda: claim_setup.active_of(db, name) == [],
        lambda answer: isinstance(answer, Cleaned) and answer.stuck == (),
    )


ACTS = [grant, change, delete, fold, clean]
MANY = 40


@pytest.fixture
def node_id(maria: Database) -> int:
    ENDED.clear()
    return fleet_setup.node(maria, cpus=100_000)


def some_ended(db: Database, node_id: int) -> None:
    """Expired claims that are not swept yet, with their charges."""
    with claim_setup.long_ago(db):
        for _ in range(MANY):
            [name] = claim_setup.new_namespaces(db, 1)
            ENDED.append(claim_setup.granted(db, name, 4, 100))
            fleet_setup.admitted(db, ask(node_id, cpus=1, namespace=name))
    claim_setup.until_past(db, *ENDED)


def event_count(db: Database, act: Act, what: str) -> int:
    """Count the action's events on the claim's timeline and, if applicable, the namespace's."""
    found = fleet_setup.events_of(db, MESSAGES[what])
    own = [event for event in found if (event["object_type"], event["object_id"]) == ("claim", act.claim)]
    theirs = [event for event in found if json.loads(event["payload"]).get("claim") == act.claim]
    return max(len(own), len([event for event in theirs if event["object_type"] == "namespace"]))


def assert_done_once(db: Database, act: Act, what: str) -> None:
    assert act.done()
    assert event_count(db, act, what) == 1
    fleet_setup.assert_exact(db)


def steps_of(db: Database, injected: Injector, node_id: int, make: Callable[[Database, int], Act]) -> list[str]:
    make(db, node_id).do(db)  # opens the connections
    act = make(db, node_id)
    injected.count(lambda: act.do(db))
    assert_done_once(db, act, make.__name__)
    return list(injected.steps)


def kill(server: MariaDBServer) -> Fault:
    """The session dies before the statement is sent."""

    def fault(connection: Connection, proceed: Callable[[], Any]) -> Any:
        with server.connect() as other, other.cursor() as cursor:
            cursor.execute(f"KILL {int(connection.thread_id())}")  # type: ignore[no-untyped-call]
        return proceed()

    return fault


def no_table(connection: Connection, proceed: Callable[[], Any]) -> Any:
    """Inject an error that a retry cannot fix."""
    raise pymysql.err.ProgrammingError(NO_TABLE, "injected: no such table")


@pytest.mark.system
@pytest.mark.parametrize("fault", [*RETRIED, "lost before", "lost after", "killed"])
@pytest.mark.parametrize("make", ACTS)
@pytest.mark.matrix
def test_action_is_atomic_and_retryable_after_fault_at_any_statement(
    maria: Database,
    mariadb: MariaDBServer,
    injector: Injector,
    node_id: int,
    make: Callable[[Database, int], Act],
    fault: int | str,
) -> None:
    if make is fold:
        some_ended(maria, node_id)
    faults = {"lost before": lost(after=False), "lost after": lost(after=True), "killed": kill(mariadb)}
    steps = steps_of(maria, injector, node_id, make)
    assert "commit" in steps
    for step in range(len(steps)):
        act = make(maria, node_id)
        with injector.at(step, faults[fault] if isinstance(fault, str) else error(fault)):
            try:
                answer = act.do(maria)
            except DatabaseUnavailable:
                # A plain read is not retried. The action has not started at that point.
                assert injector.steps[step].lstrip().startswith("SELECT"), injector.steps[step]
                assert not act.done()
                fleet_setup.assert_exact(maria)
                answer = act.do(maria)
        assert injector.struck
        assert act.answered(answer), (injector.steps[step], answer)
        assert_done_once(maria, act, make.__name__)


def refused(act: Act) -> Callable[[Database], Any]:
    """Run the action, and also raise if it reports a claim that could not be cleaned up."""

    def do(db: Database) -> Any:
        answer = act.do(db)
        if isinstance(answer, Cleaned):
            assert (answer.gone, [stuck.row.uuid for stuck in answer.stuck]) == (0, [act.claim])
            raise answer.stuck[0].error
        return answer

    return do


@pytest.mark.parametrize("make", ACTS)
def test_permanent_error_rolls_back_whole_action(
    maria: Database,
    injector: Injector,
    node_id: int,
    make: Callable[[Database, int], Act],
) -> None:
    if make is fold:
        some_ended(maria, node_id)
    for step in range(len(steps_of(maria, injector, node_id, make))):
        act = make(maria, node_id)
        with injector.at(step, no_table), pytest.raises((DBAPIError, ClaimDeleteFailed)) as raised:
            refused(act)(maria)
        assert (raised.type is ClaimDeleteFailed) is (make is delete)
        assert not act.done()
        assert event_count(maria, act, make.__name__) == 0
        fleet_setup.assert_exact(maria)
        assert act.answered(act.do(maria))
        assert_done_once(maria, act, make.__name__)


# --- a COMMIT whose answer is lost -------------------------------------------------------------------------------


@pytest.mark.parametrize("when", ["before", "at once", "late"])
@pytest.mark.parametrize("make", [grant, change, delete])
@pytest.mark.matrix
def test_action_with_cut_commit_reports_actual_outcome(
    maria: Database,
    mariadb_ledger_url: str,
    node_id: int,
    make: Callable[[Database, int], Act],
    when: str,
) -> None:
    with Wire(mariadb_ledger_url) as wire:
        cut_off = Database(wire.url)
        if when == "late":
            # The COMMIT is still running when its outcome is queried, so the query must wait.
            wire.meanwhile = lambda: wait_until(lambda: lock_wait_seen(maria), seconds=30, what="the outcome is asked")
        for _ in range(3):
            act = make(maria, node_id)
            wire.arm(Cut.BEFORE if when == "before" else Cut.AFTER)
            answer = act.do(cut_off)
            assert wire.cut.is_set()

            assert act.answered(answer), answer
            assert_done_once(maria, act, make.__name__)
        cut_off.close()


# --- reads -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("fault", ["lost before", "lost after", "killed"])
@pytest.mark.parametrize("look", [verify, lambda db: claim_views.listing(db, "tenant", 10)])
def test_read_with_lost_session_reports_unavailable(
    maria: Database,
    mariadb: MariaDBServer,
    injector: Injector,
    node_id: int,
    look: Callable[[Database], Any],
    fault: str,
) -> None:
    claim_setup.granted(maria, "tenant", 4, 100)
    faults = {"lost before": lost(after=False), "lost after": lost(after=True), "killed": kill(mariadb)}
    expected = look(maria)
    for step in range(injector.count(lambda: look(maria))):
        with injector.at(step, faults[fault]), pytest.raises(DatabaseUnavailable):
            look(maria)
        assert look(maria) == expected
