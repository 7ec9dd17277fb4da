"""How claims end: by deletion, by folding after expiry, or some time after their namespace was deleted."""

from __future__ import annotations

import json
import time
import uuid
from collections.abc import Callable
from contextlib import ExitStack, nullcontext
from typing import Any

import fakeredis
import pytest
import structlog

from fleet.ledger.checks import namespace_cleanup
from fleet.ledger.checks.namespace_cleanup import Cleaned
from fleet.ledger.claims import claim_charges, claim_grants, claim_views
from fleet.ledger.claims.claim_grants import ClaimRefused, Granted
from fleet.ledger.claims.claim_views import ClaimView
from fleet.ledger.db import database
from fleet.ledger.db.database import Database
from fleet.ledger.records import events
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config, leases
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts
from fleet.model.errors import ClaimDeleteFailed, Conflict, DatabaseUnavailable, InvariantViolation
from fleet.queue.jobs import WakeUps
from fleet.services.runtime.reconciler import Leadership, Reconciler
from tests.servers import free_port
from tests.support.databases import error_injection
from tests.support.databases.error_injection import Injector
from tests.support.databases.row_locks import Other, open_transaction
from tests.support.ledger import claim_setup, fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE, ask
from tests.support.races import race_runner
from tests.support.races.race_runner import Job, Pause, Threads
from tests.support.scale.sizes import sized

ROUNDS = sized(4, soak=10)
DELETED = "namespace claim deleted, capacity returned"
FOLDED = "namespace claim expired, usage folded"


def granted(db: Database, *limits: int, namespace: str = NAMESPACE, seconds: int = 3600) -> Granted:
    namespaces.ensure(db, namespace)
    outcome = claim_grants.grant(db, namespace, Amounts(*limits), seconds, uuid=str(uuid.uuid4()), by=FLEET)
    assert isinstance(outcome, Granted), outcome
    return outcome


def promised(db: Database) -> tuple[int, int, int]:
    """Vcpus claimed, overdrawn and used outside claims."""
    row = fleet_setup.cluster(db)
    return row["claimed_cpus"], row["overage_cpus"], row["unclaimed_used_cpus"]


def messages(db: Database, kind: str, name: str) -> list[str]:
    return [event.message for event in events.listing(db, kind, name, newest_first=False)]


def test_deleted_claim_returns_limits_overage_and_usage(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=10)
    claim = granted(db, 4, 100, 0)
    instance = fleet_setup.admitted(db, ask(node_id, cpus=6))
    assert promised(db) == (4, 2, 0)
    existing = claim_views.get(db, NAMESPACE, claim.uuid)

    assert claim_grants.delete(db, claim.uuid, by="system/k") == existing

    assert promised(db) == (0, 0, 6)
    fleet_setup.assert_exact(db)
    recorded = {event["object_id"]: json.loads(event["payload"]) for event in fleet_setup.events_of(db, DELETED)}
    assert list(recorded) == [claim.uuid, NAMESPACE]
    for payload in recorded.values():
        assert {"namespace": NAMESPACE, "used_cpus": 6, "by": "system/k"}.items() <= payload.items()
    # The charge still references the claim, and the cluster is credited.
    assert fleet_setup.rows(db, "SELECT payer FROM charges") == [{"payer": claim.uuid}]
    fleet_setup.delete(db, instance)
    assert promised(db) == (0, 0, 0)
    fleet_setup.assert_exact(db)


def test_second_delete_changes_nothing(db: Database) -> None:
    fleet_setup.node(db, cpus=10)
    claim = granted(db, 4, 100, 0)
    granted(db, 3, 0, 0, namespace="other")

    assert isinstance(claim_grants.delete(db, claim.uuid, by=FLEET), ClaimView)
    assert claim_grants.delete(db, claim.uuid, by=FLEET) is None
    assert promised(db) == (3, 0, 0)
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("swept", [False, True])
def test_expired_claim_returns_capacity_once_swept_or_not(db: Database, swept: bool) -> None:
    node_id = fleet_setup.node(db, cpus=10)
    with claim_setup.long_ago(db):
        claim = granted(db, 4, 100, 0)
        fleet_setup.admitted(db, ask(node_id, cpus=3))
    assert promised(db) == (4, 0, 0)
    if swept:
        assert claim_grants.change(db, claim.uuid, {"cpus": 5}, by=FLEET) == ClaimRefused("claim_not_active")
        assert promised(db) == (0, 0, 3)

    gone = claim_grants.delete(db, claim.uuid, by=FLEET)

    assert isinstance(gone, ClaimView)
    assert (gone.coverage_state, gone.used.cpus, gone.limits.cpus) == ("expired", 0, 4)
    assert promised(db) == (0, 0, 3)
    assert messages(db, "namespace", NAMESPACE)[-3:] == [FOLDED, *_asked(DELETED)]
    assert messages(db, "claim", claim.uuid) == ["db record created", FOLDED, DELETED]
    fleet_setup.assert_exact(db)


def _asked(message: str) -> list[str]:
    return ["delete namespace claim request from REST API", message]


def test_claim_expiring_between_fold_and_grant_does_not_block_grant(
    db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    fleet_setup.node(db, cpus=10)
    looked, real = list[list[str]](), claim_grants._expired

    with ExitStack() as behind:
        behind.enter_context(claim_setup.long_ago(db))
        granted(db, 6, 100, 0)

        def too_early(database: Database, namespace: str) -> list[str]:
            """Expire the claim right after the first read by moving the clock to the present."""
            looked.append(real(database, namespace))
            behind.close()
            return looked[-1]

        monkeypatch.setattr(claim_grants, "_expired", too_early)

        assert granted(db, 8, 100, 0).limits.cpus == 8
    assert looked[0] == []
    assert promised(db) == (8, 0, 0)
    fleet_setup.assert_exact(db)


def test_claim_deleted_during_change_is_not_found(maria: Database, mariadb_ledger_url: str) -> None:
    fleet_setup.node(maria, cpus=10)
    claim = granted(maria, 4, 100, 0)
    with open_transaction(maria) as conn:
        claim_charges.delete(conn, claim.uuid, by="")
        other = Other(mariadb_ledger_url, lambda db: claim_grants.change(db, claim.uuid, {"cpus": 5}, by=FLEET))
        other.stands(maria)
    assert other.result() == ClaimRefused("not_found")
    assert promised(maria) == (0, 0, 0)
    fleet_setup.assert_exact(maria)


# --- failures ----------------------------------------------------------------------------------------------------


def test_grant_and_delete_fail_without_cluster_row(db: Database) -> None:
    fleet_setup.node(db, cpus=10)
    claim = granted(db, 4, 100, 0)
    kept = fleet_setup.cluster(db)
    fleet_setup.execute(db, "DELETE FROM cluster_capacity")

    namespaces.ensure(db, "other")
    refused = claim_grants.grant(db, "other", Amounts(1, 1, 1), 60, uuid=str(uuid.uuid4()), by=FLEET)
    assert refused == ClaimRefused("no_cluster_capacity")
    with pytest.raises(ClaimDeleteFailed, match="still holds its capacity"):
        claim_grants.delete(db, claim.uuid, by=FLEET)
    assert claim_views.get(db, NAMESPACE, claim.uuid) == claim

    columns = ", ".join(kept)
    fleet_setup.execute(
        db, f"INSERT INTO cluster_capacity ({columns}) VALUES ({', '.join(':' + n for n in kept)})", **kept
    )
    assert isinstance(claim_grants.delete(db, claim.uuid, by=FLEET), ClaimView)
    fleet_setup.assert_exact(db)


def test_database_outage_is_not_reported_as_missing_claim() -> None:
    away = Database(f"mysql+pymysql://nobody@127.0.0.1:{free_port()}/ledger")
    reads: tuple[Callable[[], Any], ...] = (
        lambda: claim_views.get(away, NAMESPACE, "c"),
        lambda: claim_views.listing(away, NAMESPACE, 10),
        lambda: claim_views.active(away, NAMESPACE),
        lambda: claim_grants.delete(away, "c", by=FLEET),
        lambda: namespace_cleanup.clean(away, leases.LeaderLease("reconciler", "me", 1), 0),
    )
    for read in reads:
        with pytest.raises(DatabaseUnavailable):
            read()


@pytest.mark.system
def test_lock_timeout_causes_conflict_or_failed_delete(maria: Database, mariadb_ledger_url: str) -> None:
    fleet_setup.node(maria, cpus=10)
    claim = granted(maria, 4, 100, 0)
    namespaces.ensure(maria, "other")
    fresh = str(uuid.uuid4())
    with open_transaction(maria) as conn:
        conn.exec_driver_sql("SELECT id FROM cluster_capacity WHERE id = 1 FOR UPDATE")
        asked = Other(
            mariadb_ledger_url, lambda db: claim_grants.grant(db, "other", Amounts(1, 1, 1), 60, uuid=fresh, by=FLEET)
        )
        changed = Other(mariadb_ledger_url, lambda db: claim_grants.change(db, claim.uuid, {"cpus": 5}, by=FLEET))
        assert (asked.result(), changed.result()) == (ClaimRefused("claim_conflict"),) * 2
        with pytest.raises(ClaimDeleteFailed, match="locked"):
            claim_grants.delete(maria, claim.uuid, by=FLEET)

    assert claim_views.listing(maria, NAMESPACE, 10) == [claim]
    assert claim_views.listing(maria, "other", 10) == []
    fleet_setup.assert_exact(maria)


FAULTS = {
    "deadlock": error_injection.error(1213),
    "lost": error_injection.lost(after=False),
    "unread": error_injection.lost(after=True),
}


@pytest.mark.system
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("verb", ["grant", "change", "delete"])
def test_fault_at_any_step_leaves_one_claim_or_none_and_ledger_exact(
    maria: Database,
    injector: Injector,
    verb: str,
    fault: str,
) -> None:
    node_id = fleet_setup.node(maria, cpus=1000)

    def work(namespace: str) -> Callable[[], Any]:
        namespaces.ensure(maria, namespace)
        fleet_setup.admitted(maria, ask(node_id, cpus=2, namespace=namespace))
        fresh = str(uuid.uuid4())
        if verb == "grant":
            return lambda: claim_grants.grant(maria, namespace, Amounts(1, 10, 0), 60, uuid=fresh, by=FLEET)
        claim = granted(maria, 1, 10, 0, namespace=namespace)
        if verb == "change":
            return lambda: claim_grants.change(maria, claim.uuid, {"cpus": 3, "memory_mb": 5}, by=FLEET)
        return lambda: claim_grants.delete(maria, claim.uuid, by=FLEET)

    # The first one opens the connections.
    work("first")()
    steps = injector.count(work("second"))
    assert steps > 5
    for step in range(steps):
        name = f"tenant-{step}"
        action = work(name)
        # The scan for expired claims is outside the grant: the caller retries a request that fails there.
        looks = (verb, step) == ("grant", 0)
        with injector.at(step, FAULTS[fault]), pytest.raises(DatabaseUnavailable) if looks else nullcontext():
            outcome = action()
        assert injector.struck, step
        outcome = action() if looks else outcome
        assert isinstance(outcome, ClaimView), (step, outcome)
        assert claim_views.listing(maria, name, 10) == ([] if verb == "delete" else [outcome])
    fleet_setup.assert_exact(maria)


# --- races -------------------------------------------------------------------------------------------------------


def either(db: Database, pause: Pause, job: Job, *arguments: Any) -> str:
    return str(job(db, pause, *arguments))


def ending(db: Database, pause: Pause, claim: str) -> str:
    return type(claim_grants.delete(db, claim, by=FLEET)).__name__


def growing(db: Database, pause: Pause, claim: str) -> str:
    outcome = claim_grants.change(db, claim, {"cpus": 9}, by=FLEET)
    return outcome.code if isinstance(outcome, ClaimRefused) else "granted"


def releasing(db: Database, pause: Pause, instance: str) -> str:
    return type(fleet_setup.delete(db, instance)).__name__


def creating(db: Database, pause: Pause, namespace: str, node_id: int) -> str:
    wanted = ask(node_id, cpus=3, namespace=namespace)
    return type(race_runner.until_decided(db, pause, race_runner.guarded, wanted)).__name__


def test_deletes_racing_with_claim_users_return_capacity_once(db: Database, db_url: str) -> None:
    node_id = fleet_setup.node(db, cpus=1000)
    with Threads(db_url, 6) as crew:
        for round_ in range(ROUNDS):
            namespace = f"tenant-{round_}"
            claim = granted(db, 4, 100, 0, namespace=namespace)
            held = fleet_setup.admitted(db, ask(node_id, cpus=3, namespace=namespace))
            jobs = [(ending, claim.uuid), (ending, claim.uuid), (growing, claim.uuid), (releasing, held)]
            answers = crew.run(either, [*jobs, *[(creating, namespace, node_id)] * 2])

            assert sorted(answers[:2]) == ["ClaimView", "NoneType"]
            assert answers[2] in {"granted", "not_found"}
            assert answers[3:] == ["Released", "Admitted", "Admitted"]
            fleet_setup.assert_exact(db)
    assert promised(db) == (0, 0, 6 * ROUNDS)


# --- namespaces --------------------------------------------------------------------------------------------------


def lease_of(db: Database, holder: str = "leader") -> leases.LeaderLease:
    lease = leases.acquire(db, "reconciler", holder, 60)
    assert lease is not None
    return lease


def test_claim_of_deleted_namespace_returns_capacity_after_delay(db: Database) -> None:
    fleet_setup.node(db, cpus=10)
    gone, kept = granted(db, 4, 100, 0), granted(db, 3, 100, 0, namespace="kept")
    assert namespaces.delete(db, NAMESPACE, by=FLEET)
    lease = lease_of(db)

    assert namespace_cleanup.clean(db, lease, 3600) == Cleaned(0)
    assert promised(db) == (7, 0, 0)
    assert namespace_cleanup.clean(db, lease, 0) == Cleaned(1)
    assert namespace_cleanup.clean(db, lease, 0) == Cleaned(0)

    assert promised(db) == (3, 0, 0)
    assert claim_views.listing(db, NAMESPACE, 10) == []
    assert claim_views.listing(db, "kept", 10) == [kept]
    recorded = fleet_setup.events_of(db, DELETED)
    assert [event["object_id"] for event in recorded] == [gone.uuid, NAMESPACE]
    assert all(f'"claim":"{gone.uuid}"' in event["payload"] for event in recorded)
    assert all('"by":"reconciler"' in event["payload"] for event in recorded)
    with pytest.raises(Conflict, match="stays reserved"):
        namespaces.create(db, NAMESPACE, by=FLEET)
    fleet_setup.assert_exact(db)


def left_behind(db: Database, count: int) -> list[str]:
    """Claims of deleted namespaces, in the order in which they are cleaned."""
    fleet_setup.node(db, cpus=10)
    made = [granted(db, 1, 100, 0, namespace=f"left-{number}").uuid for number in range(count)]
    for number in range(count):
        assert namespaces.delete(db, f"left-{number}", by=FLEET)
    return sorted(made)


@pytest.mark.parametrize("at", [0, 1, 2])
def test_undeletable_claim_does_not_block_cleanup_of_others(
    db: Database, monkeypatch: pytest.MonkeyPatch, at: int
) -> None:
    bad = left_behind(db, 3)[at]
    deleted = claim_charges.delete

    def broken(conn: Any, uuid: str, **options: Any) -> Any:
        found = deleted(conn, uuid, **options)
        if uuid == bad:
            raise InvariantViolation("its row is not what it should be")
        return found

    lease = lease_of(db)
    with monkeypatch.context() as patched:
        patched.setattr(claim_charges, "delete", broken)
        cleaned = namespace_cleanup.clean(db, lease, 0)

    assert cleaned.gone == 2
    assert [(stuck.row.uuid, type(stuck.error)) for stuck in cleaned.stuck] == [(bad, InvariantViolation)]
    assert promised(db) == (1, 0, 0)
    fleet_setup.assert_exact(db)
    assert namespace_cleanup.clean(db, lease, 0) == Cleaned(1)
    assert promised(db) == (0, 0, 0)


def test_locked_claim_does_not_block_cleanup_of_others(maria: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    first = left_behind(maria, 3)[0]
    lease = lease_of(maria)
    monkeypatch.setattr(database, "UNIT_ATTEMPTS_MAX", 1)
    with open_transaction(maria) as conn:
        claim_charges.LOCK.run(conn, uuid=first)
        cleaned = namespace_cleanup.clean(maria, lease, 0)

    assert (cleaned.gone, [stuck.row.uuid for stuck in cleaned.stuck]) == (2, [first])
    assert isinstance(cleaned.stuck[0].error, DatabaseUnavailable)
    assert namespace_cleanup.clean(maria, lease, 0) == Cleaned(1)
    fleet_setup.assert_exact(maria)


@pytest.mark.parametrize("error", [DatabaseUnavailable("away"), leases.LeaseLost("another leads")])
def test_cleanup_stops_and_reports_lost_database_or_leadership(
    db: Database, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    left_behind(db, 3)
    tried = []

    def away(_conn: Any, uuid: str, **_options: Any) -> Any:
        tried.append(uuid)
        raise error

    lease = lease_of(db)
    monkeypatch.setattr(claim_charges, "delete", away)
    with pytest.raises(type(error)):
        namespace_cleanup.clean(db, lease, 0)

    assert len(tried) == 1
    assert promised(db) == (3, 0, 0)


def test_reconciler_reports_remaining_claims(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    bad = left_behind(db, 2)[0]
    deleted = claim_charges.delete

    def broken(conn: Any, uuid: str, **options: Any) -> Any:
        if uuid == bad:
            raise InvariantViolation("its row is not what it should be")
        return deleted(conn, uuid, **options)

    monkeypatch.setattr(claim_charges, "delete", broken)
    cluster_config.store(db, "CLEANER_DELAY_SECONDS", "0", by=FLEET)
    leadership = Leadership(db, "one")
    reconciler = Reconciler(
        db, WakeUps(fakeredis.FakeStrictRedis()), lambda: cluster_config.load(db), leadership, monotonic=time.monotonic
    )
    assert leadership.acquire() is not None

    with structlog.testing.capture_logs() as logged:
        assert reconciler.clean_namespaces() == 1

    [entry] = [entry for entry in logged if entry["event"] == "namespaces.claims_stay"]
    assert (entry["log_level"], entry["claim"], entry["claims"]) == ("error", bad, 1)


def test_only_leader_cleans(db: Database) -> None:
    fleet_setup.node(db, cpus=10)
    granted(db, 4, 100, 0)
    namespaces.delete(db, NAMESPACE, by=FLEET)
    former = lease_of(db)
    assert leases.renew(db, former, 0)
    lease_of(db, "other")

    with pytest.raises(leases.LeaseLost):
        namespace_cleanup.clean(db, former, 0)

    assert promised(db) == (4, 0, 0)
    fleet_setup.assert_exact(db)


def test_reconciler_cleanup_uses_configured_delay(db: Database) -> None:
    fleet_setup.node(db, cpus=10)
    granted(db, 4, 100, 0)
    namespaces.delete(db, NAMESPACE, by=FLEET)
    wake_ups, leadership = WakeUps(fakeredis.FakeStrictRedis()), Leadership(db, "one")
    reconciler = Reconciler(db, wake_ups, lambda: cluster_config.load(db), leadership, monotonic=time.monotonic)
    assert leadership.acquire() is not None

    assert reconciler.clean_namespaces() == 0
    cluster_config.store(db, "CLEANER_DELAY_SECONDS", "0", by=FLEET)
    assert reconciler.clean_namespaces() == 1
    assert promised(db) == (0, 0, 0)


def test_claim_in_deleted_or_unknown_namespace_is_refused(db: Database) -> None:
    fleet_setup.node(db, cpus=10)
    existing = granted(db, 2, 1, 1)
    namespaces.delete(db, NAMESPACE, by=FLEET)

    for namespace in (NAMESPACE, "nobody"):
        claim_grants.delete(db, existing.uuid, by=FLEET)
        refused = claim_grants.grant(db, namespace, Amounts(1, 1, 1), 60, uuid=str(uuid.uuid4()), by=FLEET)
        assert refused == ClaimRefused("not_found")
    assert fleet_setup.rows(db, "SELECT uuid FROM namespace_claims") == []
    fleet_setup.assert_exact(db)


def test_claim_of_deleted_namespace_does_not_grow(db: Database) -> None:
    fleet_setup.node(db, cpus=10)
    claim = granted(db, 2, 1, 1)
    namespaces.delete(db, NAMESPACE, by=FLEET)

    assert claim_grants.change(db, claim.uuid, {"cpus": 3}, by=FLEET) == ClaimRefused("not_found")
    assert promised(db) == (2, 0, 0)


@pytest.mark.parametrize("verb", ["grant", "change"])
def test_request_waits_for_namespace_deletion_then_gets_not_found(
    maria: Database, mariadb_ledger_url: str, verb: str
) -> None:
    fleet_setup.node(maria, cpus=10)
    namespaces.ensure(maria, NAMESPACE)
    fresh = str(uuid.uuid4())
    claim = granted(maria, 2, 1, 1).uuid if verb == "change" else ""

    def meet(db: Database) -> Granted | ClaimRefused:
        if verb == "change":
            return claim_grants.change(db, claim, {"cpus": 3}, by=FLEET)
        return claim_grants.grant(db, NAMESPACE, Amounts(1, 1, 1), 60, uuid=fresh, by=FLEET)

    with open_transaction(maria) as conn:
        assert namespaces.DELETE.run(conn, name=NAMESPACE).rowcount == 1
        other = Other(mariadb_ledger_url, meet)
        other.stands(maria)
    assert other.result() == ClaimRefused("not_found")
    assert promised(maria)[0] == (2 if verb == "change" else 0)
    fleet_setup.assert_exact(maria)
