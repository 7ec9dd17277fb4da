"""Any driver error at any step retries the whole unit: callers see no error and nothing is duplicated."""

from __future__ import annotations

import threading
import uuid
from collections.abc import Callable
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest
from pymysql.connections import Connection

from fleet.ledger.capacity import release
from fleet.ledger.checks.reconcile import reconcile
from fleet.ledger.db import sessions
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import samples
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.history import decisions
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import AdmissionOutcome, Admitted, AlreadyPlaced, Busy, Refused
from fleet.model.errors import DatabaseUnavailable
from tests.servers import MariaDBServer, wait_until
from tests.support.databases.error_injection import Injector, error, lost
from tests.support.databases.row_locks import open_transaction
from tests.support.ledger import fleet_setup
from tests.support.ledger.charge_requests import NodeAsk
from tests.support.ledger.fleet_setup import ask
from tests.support.services import placement_setup

RETRIED = [1020, 1213, 1205]
ERROR_DURING_COMMIT = 1180
OPEN = """
    SELECT COUNT(*) AS n FROM information_schema.innodb_trx t JOIN information_schema.processlist p
        ON p.id = t.trx_mysql_thread_id WHERE p.db = DATABASE() AND p.id <> CONNECTION_ID()
"""


def assert_once(db: Database, wanted: NodeAsk, outcome: AdmissionOutcome) -> None:
    """Check that the outcome is a success and that the charge and its instance exist once."""
    assert isinstance(outcome, Admitted | AlreadyPlaced), outcome
    held = fleet_setup.rows(db, "SELECT node_id FROM charges WHERE instance_uuid = :uuid", uuid=wanted.instance_uuid)
    assert held == [{"node_id": wanted.node_id}]
    fleet_setup.assert_exact(db)


def assert_guard_was_locked(injector: Injector, number: int) -> None:
    """The guard never waits, so 1205 in its round trip means that the row is locked."""
    sent = [step for step in injector.steps if step != "next_result"]
    assert (number, sent[-1].startswith("SET STATEMENT")) == (1205, True)


def _session_of(connection: Connection) -> int:
    return int(connection.thread_id())  # type: ignore[no-untyped-call]


def paid_by_claim(db: Database, node_id: int) -> NodeAsk:
    return ask(node_id, namespace="claimed")


def paid_by_cluster(db: Database, node_id: int) -> NodeAsk:
    return ask(node_id)


def placed_again(db: Database, node_id: int) -> NodeAsk:
    source = fleet_setup.node(db, cpus=1)
    return ask(node_id, instance_uuid=fleet_setup.admitted(db, ask(source)), source=source)


ASKS = [paid_by_cluster, paid_by_claim, placed_again]


def grown_at_the_claims_cost(db: Database, node_id: int) -> NodeAsk:
    instance = fleet_setup.admitted(db, ask(node_id, cpus=2, disk_gb=2, namespace="claimed"))
    return ask(node_id, cpus=3, memory_mb=2, disk_gb=1, namespace="claimed", instance_uuid=instance)


def grown_at_the_clusters_cost(db: Database, node_id: int) -> NodeAsk:
    instance = fleet_setup.admitted(db, ask(node_id, cpus=2, disk_gb=2))
    return ask(node_id, cpus=3, memory_mb=2, disk_gb=1, instance_uuid=instance)


GROWN = [grown_at_the_claims_cost, grown_at_the_clusters_cost]


def assert_grown(db: Database, wanted: NodeAsk) -> None:
    """Check that the charge and all counters include the growth exactly once."""
    held = fleet_setup.rows(
        db, "SELECT cpus, memory_mb, disk_gb FROM charges WHERE instance_uuid = :uuid", uuid=wanted.instance_uuid
    )
    assert held == [{"cpus": 3, "memory_mb": 2, "disk_gb": 1}]
    fleet_setup.assert_exact(db)


@pytest.mark.matrix
@pytest.mark.parametrize("number", RETRIED)
@pytest.mark.parametrize("make", ASKS)
def test_admission_survives_conflict_at_every_step(
    maria: Database,
    injector: Injector,
    make: Callable[[Database, int], NodeAsk],
    number: int,
) -> None:
    node_id = fleet_setup.node(maria, cpus=1000)
    fleet_setup.claim(maria, limit=(4, 4, 4), namespace="claimed")
    first = make(maria, node_id)
    steps = injector.count(lambda: fleet_setup.admit(maria, first))
    assert steps >= 3
    for step in range(steps):
        wanted = make(maria, node_id)
        with injector.at(step, error(number)):
            outcome = fleet_setup.admit(maria, wanted)
        assert injector.struck
        if isinstance(outcome, Busy):
            assert_guard_was_locked(injector, number)
            continue
        assert_once(maria, wanted, outcome)


@pytest.mark.matrix
@pytest.mark.parametrize("make", ASKS)
@pytest.mark.parametrize("after", [False, True])
def test_admission_is_read_back_by_key_after_disconnect_at_any_step(
    maria: Database,
    injector: Injector,
    make: Callable[[Database, int], NodeAsk],
    *,
    after: bool,
) -> None:
    node_id = fleet_setup.node(maria, cpus=1000)
    fleet_setup.claim(maria, limit=(4, 4, 4), namespace="claimed")
    first = make(maria, node_id)
    for step in range(injector.count(lambda: fleet_setup.admit(maria, first))):
        wanted = make(maria, node_id)
        with injector.at(step, lost(after=after)):
            outcome = fleet_setup.admit(maria, wanted)
        assert injector.struck
        assert_once(maria, wanted, outcome)
        committed = after and injector.steps[step] == "commit"
        assert isinstance(outcome, AlreadyPlaced if committed else Admitted)


@pytest.mark.matrix
@pytest.mark.parametrize("number", RETRIED)
@pytest.mark.parametrize("make", GROWN)
def test_growth_in_place_survives_conflict_at_every_step(
    maria: Database,
    injector: Injector,
    make: Callable[[Database, int], NodeAsk],
    number: int,
) -> None:
    node_id = fleet_setup.node(maria, cpus=1000)
    fleet_setup.claim(maria, limit=(4, 4, 4), namespace="claimed")
    first = make(maria, node_id)
    assert fleet_setup.charged_to(maria)  # the reading connection is open
    reading = 1
    for step in range(reading, injector.count(lambda: fleet_setup.grow(maria, first))):
        wanted = make(maria, node_id)
        with injector.at(step, error(number)):
            outcome = fleet_setup.grow(maria, wanted)
        assert injector.struck
        if isinstance(outcome, Busy):
            assert_guard_was_locked(injector, number)
            continue
        assert isinstance(outcome, Admitted)
        assert_grown(maria, wanted)


@pytest.mark.matrix
@pytest.mark.parametrize("make", GROWN)
@pytest.mark.parametrize("after", [False, True])
def test_growth_is_read_back_by_size_after_disconnect_at_any_step(
    maria: Database,
    injector: Injector,
    make: Callable[[Database, int], NodeAsk],
    *,
    after: bool,
) -> None:
    node_id = fleet_setup.node(maria, cpus=1000)
    fleet_setup.claim(maria, limit=(4, 4, 4), namespace="claimed")
    first = make(maria, node_id)
    assert fleet_setup.charged_to(maria)  # the reading connection is open
    reading = 1
    for step in range(reading, injector.count(lambda: fleet_setup.grow(maria, first))):
        wanted = make(maria, node_id)
        with injector.at(step, lost(after=after)):
            outcome = fleet_setup.grow(maria, wanted)
        assert injector.struck
        committed = after and injector.steps[step] == "commit"
        assert isinstance(outcome, AlreadyPlaced if committed else Admitted)
        assert_grown(maria, wanted)


def test_session_that_is_killed_at_any_step_leaves_one_charge(
    maria: Database,
    mariadb: MariaDBServer,
    injector: Injector,
) -> None:
    node_id = fleet_setup.node(maria, cpus=1000)

    def kill(connection: Connection, proceed: Callable[[], Any]) -> Any:
        with mariadb.connect() as other, other.cursor() as cursor:
            cursor.execute(f"KILL {_session_of(connection)}")
        return proceed()

    for step in range(injector.count(lambda: fleet_setup.admit(maria, ask(node_id)))):
        wanted = ask(node_id)
        with injector.at(step, kill):
            outcome = fleet_setup.admit(maria, wanted)
        assert_once(maria, wanted, outcome)


def test_last_slot_is_sold_once_if_session_dies_before_commit(
    maria: Database,
    mariadb: MariaDBServer,
    injector: Injector,
) -> None:
    node_id = fleet_setup.node(maria, cpus=4)
    commit = injector.commit_step(lambda: fleet_setup.admit(maria, ask(node_id)))
    fleet_setup.admitted(maria, ask(node_id, cpus=2))
    winner = ask(node_id)

    def overtaken(connection: Connection, proceed: Callable[[], Any]) -> Any:
        with mariadb.connect() as other, other.cursor() as cursor:
            cursor.execute(f"KILL {_session_of(connection)}")
        wait_until(
            lambda: isinstance(fleet_setup.admit(maria, winner), Admitted | AlreadyPlaced),
            seconds=30,
            what="the row is free",
        )
        return proceed()

    with injector.at(commit, overtaken):
        outcome = fleet_setup.admit(maria, ask(node_id))

    assert isinstance(outcome, Refused)
    assert winner.instance_uuid in fleet_setup.charged_to(maria)
    assert fleet_setup.used(maria, node_id)[0] == 4
    fleet_setup.assert_exact(maria)


def test_named_locks_are_never_used(maria: Database) -> None:
    node_id = fleet_setup.node(maria, cpus=4)
    with open_transaction(maria) as conn:
        conn.exec_driver_sql(f"UPDATE scheduler_node_capacity SET used_cpus = used_cpus WHERE node_id = {node_id}")
        assert fleet_setup.admit(maria, ask(node_id)) == Busy(node_id)
    assert isinstance(fleet_setup.admit(maria, ask(node_id)), Admitted)


# --- every other unit --------------------------------------------------------------------------------------------


def deleting(db: Database, node_id: int) -> Callable[[], Any]:
    instance = fleet_setup.admitted(db, ask(node_id, namespace="claimed"))
    return lambda: fleet_setup.delete(db, instance)


def settling(db: Database, node_id: int) -> Callable[[], Any]:
    instance = fleet_setup.admitted(db, ask(node_id))
    return lambda: fleet_setup.settle(db, instance)


def publishing(db: Database, node_id: int) -> Callable[[], Any]:
    cpus = 1001 if fleet_setup.row(db, node_id)["limit_cpus"] == 1000 else 1000
    return lambda: fleet_setup.publish(db, "n", cpus=cpus)


def cordoning(db: Database, node_id: int) -> Callable[[], Any]:
    samples.set_scheduling(db, "n", "enabled", by=FLEET)
    return lambda: samples.set_scheduling(db, "n", "cordoned", by=FLEET)


def reconciling(db: Database, node_id: int) -> Callable[[], Any]:
    fleet_setup.execute(
        db,
        "UPDATE scheduler_node_capacity SET used_cpus = used_cpus + 3, expected_demand = 5 WHERE node_id = :id",
        id=node_id,
    )
    fleet_setup.execute(db, "UPDATE namespace_claims SET used_cpus = used_cpus + 1")
    lease = leases.acquire(db, "reconciler", "test", 600) or leases.LeaderLease("reconciler", "test", 1)
    return lambda: reconcile(db, lease, fleet_setup.PLAIN)


@pytest.mark.system
@pytest.mark.parametrize("number", [*RETRIED, 2013])
@pytest.mark.parametrize("make", [deleting, settling, publishing, cordoning, reconciling])
@pytest.mark.matrix
def test_every_unit_survives_conflict_at_every_step(
    maria: Database,
    injector: Injector,
    make: Callable[[Database, int], Callable[[], Any]],
    number: int,
) -> None:
    node_id = fleet_setup.node(maria, "n", cpus=1000)
    fleet_setup.claim(maria, limit=(4, 4, 4), namespace="claimed")
    step = 0
    while True:
        action = make(maria, node_id)
        with injector.at(step, lost(after=True) if number == 2013 else error(number)):
            try:
                action()
            except DatabaseUnavailable:
                # A plain read cannot conflict and is not retried; its caller retries.
                assert make is reconciling
                action()
        fleet_setup.assert_exact(maria)
        if not injector.struck:
            break
        step += 1
    assert step >= 4


# --- Lock timeouts --------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_lock_timeout_rolls_back_create_and_retry_succeeds(maria: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "LOCK_WAIT_SECONDS", 1)
    node_id = fleet_setup.node(maria, cpus=4)
    patient = Database(maria.url.render_as_string(hide_password=False))
    before = fleet_setup.row(maria, node_id)["generation"]
    outcome: list[AdmissionOutcome] = []
    undone: list[object] = []
    monkeypatch.setattr(patient, "_sleep", undone.append)  # the pause between a rollback and the retry
    with open_transaction(maria) as conn:
        conn.exec_driver_sql("UPDATE cluster_capacity SET claimed_cpus = claimed_cpus WHERE id = 1")
        thread = threading.Thread(target=lambda: outcome.append(fleet_setup.admit(patient, ask(node_id))))
        thread.start()
        # The unit timed out once and restarted: the first attempt is rolled back and the second waits.
        wait_until(lambda: len(undone) > 0, seconds=30, what="the first try is undone")
        assert fleet_setup.row(maria, node_id)["generation"] == before
        assert fleet_setup.charged_to(maria) == {}
    thread.join(60)
    patient.close()

    assert isinstance(outcome[0], Admitted)
    fleet_setup.assert_exact(maria)


@pytest.mark.slow
def test_permanent_lock_ends_in_unavailable_and_writes_nothing(
    maria: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, "LOCK_WAIT_SECONDS", 1)
    node_id = fleet_setup.node(maria, cpus=4)
    patient = Database(maria.url.render_as_string(hide_password=False))
    with open_transaction(maria) as conn:
        conn.exec_driver_sql("UPDATE cluster_capacity SET claimed_cpus = claimed_cpus WHERE id = 1")
        with pytest.raises(DatabaseUnavailable, match="try again"):
            fleet_setup.admit(patient, ask(node_id))
        assert fleet_setup.rows(patient, OPEN)[0]["n"] == 1, "only the holder's transaction is open"
    patient.close()

    assert fleet_setup.charged_to(maria) == {}
    assert fleet_setup.used(maria, node_id) == (0, 0, 0, 0)
    fleet_setup.assert_exact(maria)


def test_error_after_rows_are_written_rolls_everything_back(maria: Database) -> None:
    node_id = fleet_setup.node(maria, cpus=4)

    def broken() -> None:
        raise LookupError("after the rows")

    with fleet_setup.interrupted(broken), pytest.raises(LookupError):
        fleet_setup.applied(maria, fleet_setup.plan_of(ask(node_id)))
    assert fleet_setup.rows(maria, OPEN)[0]["n"] == 0
    assert fleet_setup.used(maria, node_id) == (0, 0, 0, 0)
    fleet_setup.assert_exact(maria)


@pytest.mark.parametrize("is_stored", [False, True])
def test_commit_on_a_galera_member_that_is_cut_off_is_read_back(
    maria: Database, injector: Injector, *, is_stored: bool
) -> None:
    node_id = fleet_setup.node(maria, cpus=8)
    commit = injector.commit_step(lambda: fleet_setup.admit(maria, ask(node_id)))
    wanted = ask(node_id)

    def cut_off(connection: Connection, proceed: Callable[[], Any]) -> None:
        if is_stored:
            proceed()
        error(ERROR_DURING_COMMIT)(connection, proceed)

    with injector.at(commit, cut_off):
        outcome = fleet_setup.admit(maria, wanted)

    assert (injector.struck, injector.steps[-1]) == (True, "commit")
    assert_once(maria, wanted, outcome)


def test_commit_on_a_galera_member_that_stays_cut_off_is_in_doubt(maria: Database, injector: Injector) -> None:
    work = Mock()
    maria.unit(work)  # opens the connection
    commit = injector.commit_step(lambda: maria.unit(work))

    with injector.at(commit, error(ERROR_DURING_COMMIT)), pytest.raises(DatabaseUnavailable, match="is not known"):
        maria.unit(work, on_lost=Mock(side_effect=DatabaseUnavailable("no member answers")))


def test_repeated_release_after_lost_commit_credits_once(
    maria: Database,
    injector: Injector,
) -> None:
    node_id = fleet_setup.node(maria, cpus=8)
    stays, to_release = fleet_setup.admitted(maria, ask(node_id)), fleet_setup.admitted(maria, ask(node_id))
    spare = fleet_setup.admitted(maria, ask(node_id))
    commit = injector.commit_step(lambda: fleet_setup.delete(maria, spare))
    with injector.at(commit, lost(after=True)):
        assert isinstance(fleet_setup.delete(maria, to_release), release.NothingToRelease)

    assert set(fleet_setup.charged_to(maria)) == {stays}
    fleet_setup.assert_exact(maria)


@pytest.mark.parametrize("after", [False, True])
def test_base_is_stored_once_after_lost_commit_response(
    maria: Database,
    injector: Injector,
    *,
    after: bool,
) -> None:
    fleet_setup.node(maria, cpus=1)  # opens the connection
    commit = injector.commit_step(lambda: decisions.insert_base(maria, "first", None, b"x"))
    with injector.at(commit, lost(after=after)):
        decisions.insert_base(maria, "second", None, b"y")

    assert injector.struck
    assert decisions.base(maria, "second") == (b"y",)


@pytest.mark.parametrize("after", [False, True])
def test_refusal_is_returned_and_stored_once_after_lost_commit_response(
    maria: Database,
    injector: Injector,
    *,
    after: bool,
) -> None:
    ctx = placement_setup.context(maria)
    placement_setup.node(maria, ctx, "a", cpus=1)
    refusal = placement_setup.refused(placement_setup.create(ctx, {"cpus": 9}))
    row = decisions.get(maria, refusal.decision_id or "")
    assert row is not None
    first, second = (replace(row, id=str(uuid.uuid4())) for _ in range(2))
    commit = injector.commit_step(lambda: decisions.keep(maria, first))
    with injector.at(commit, lost(after=after)):
        decisions.keep(maria, second)

    assert injector.struck
    found = decisions.get(maria, second.id)
    assert found is not None
    assert (found.code, len(fleet_setup.rows(maria, "SELECT id FROM decisions"))) == ("out_of_capacity", 3)
