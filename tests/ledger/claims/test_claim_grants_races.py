"""Claim races: the last capacity is granted once, a namespace has one claim, and nothing is paid twice.

Every race runs many times. As a control, the same racers must oversell with a naive implementation.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from fleet.ledger.claims import claim_charges, claim_grants
from fleet.ledger.claims.claim_grants import ClaimRefused, Granted
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted
from tests.support.databases.quick_schema import migrate_quickly
from tests.support.ledger import claim_setup, fleet_setup
from tests.support.ledger.claim_setup import code
from tests.support.ledger.fleet_setup import ask
from tests.support.races import race_runner
from tests.support.races.race_runner import Crew, Pause, Processes, Threads
from tests.support.scale.sizes import sized

EIGHT = 8
ROUNDS = sized(5, soak=20)
LAST = 5

Job = Callable[..., Any]


def granting(db: Database, pause: Pause, namespace: str, cpus: int) -> Granted | ClaimRefused:
    """The product's grant, which has no pause point."""
    return claim_setup.grant(db, namespace, cpus)


# --- the last capacity -------------------------------------------------------------------------------------------


def race_for_the_last(db: Database, crew: Crew, rounds: int) -> None:
    for _ in range(rounds):
        names = claim_setup.new_namespaces(db, EIGHT)
        answers = crew.run(granting, [(name, LAST) for name in names])

        [won] = [answer for answer in answers if isinstance(answer, Granted)]
        lost = [answer for answer in answers if isinstance(answer, ClaimRefused)]
        assert [answer.code for answer in lost] == ["claim_capacity"] * (EIGHT - 1), answers
        for answer in lost:
            # 20 in total, of which 8 and the winner's 5 are claimed; 7 are used outside claims.
            (figure,) = (item for item in answer.figures if item.exceeded)
            assert (figure.dimension, figure.limit, figure.used, figure.requested) == ("cpus", 7, 7, LAST)
        assert claim_setup.claimed_cpus(db) == 13
        fleet_setup.assert_exact(db)
        assert claim_grants.delete(db, won.uuid, by=FLEET) is not None


def room_for_one_more(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=20)
    claim_setup.granted(db, "early", 8)
    fleet_setup.admitted(db, ask(node_id, cpus=7, namespace="unclaimed"))


def test_one_of_eight_racing_namespaces_gets_last_capacity(db: Database, db_url: str) -> None:
    room_for_one_more(db)
    with Threads(db_url, EIGHT) as crew:
        race_for_the_last(db, crew, ROUNDS)

        answers = crew.run(claim_setup.naive_grant, [(name, LAST) for name in claim_setup.new_namespaces(db, EIGHT)])
    assert Counter(map(code, answers)) == {"granted": EIGHT}, "without its guard the race oversells"
    assert claim_setup.claimed_cpus(db) == 8 + EIGHT * LAST > 20


def growing(db: Database, pause: Pause, claim: str, to: int) -> str:
    return code(claim_grants.change(db, claim, {"cpus": to}, by=FLEET))


def test_one_of_eight_racing_claims_grows_into_last_capacity(db: Database, db_url: str) -> None:
    fleet_setup.node(db, cpus=EIGHT * 2 + LAST)
    claims_ = [claim_setup.granted(db, name, 2).uuid for name in claim_setup.new_namespaces(db, EIGHT)]
    with Threads(db_url, EIGHT) as crew:
        for _ in range(ROUNDS):
            answers = crew.run(growing, [(claim, 2 + LAST) for claim in claims_])

            assert Counter(answers) == {"granted": 1, "claim_capacity": EIGHT - 1}
            assert claim_setup.claimed_cpus(db) == EIGHT * 2 + LAST
            fleet_setup.assert_exact(db)
            grown = claims_[answers.index("granted")]
            assert isinstance(claim_grants.change(db, grown, {"cpus": 2}, by=FLEET), Granted)

        assert Counter(crew.run(claim_setup.naive_grow, [(claim, 2 + LAST) for claim in claims_])) == {"granted": EIGHT}
    assert claim_setup.claimed_cpus(db) > EIGHT * 2 + LAST


def granting_or_creating(db: Database, pause: Pause, what: str, namespace: str, node_id: int, cpus: int) -> str:
    if what == "grant":
        return code(claim_setup.grant(db, namespace, cpus))
    outcome = race_runner.until_decided(db, pause, race_runner.guarded, ask(node_id, cpus=cpus, namespace=namespace))
    return "admitted" if isinstance(outcome, Admitted) else "refused"


def naively(db: Database, pause: Pause, what: str, namespace: str, node_id: int, cpus: int) -> str:
    if what == "grant":
        return code(claim_setup.naive_grant(db, pause, namespace, cpus))
    return claim_setup.naive_create(db, pause, namespace, node_id, cpus)


def test_last_capacity_goes_to_grant_or_unclaimed_create_never_both(db: Database, db_url: str) -> None:
    # Two nodes, so that the cluster row is the binding limit, not a node row.
    node_id, _ = fleet_setup.node(db, cpus=100), fleet_setup.node(db, cpus=100)
    claim_setup.granted(db, "early", 200 - LAST, fleet_setup.PLENTY)
    winners: Counter[str] = Counter()
    with Threads(db_url, 4) as crew:
        for _ in range(ROUNDS):
            names = claim_setup.new_namespaces(db, 4)
            jobs = [(what, name, node_id, LAST) for what, name in zip(["grant", "create"] * 2, names, strict=True)]
            answers = crew.run(granting_or_creating, jobs)

            assert len([answer for answer in answers if answer in {"granted", "admitted"}]) == 1, answers
            winners[next(answer for answer in answers if answer in {"granted", "admitted"})] += 1
            fleet_setup.assert_exact(db)
            for name in names:
                for claim in claim_setup.active_of(db, name):
                    assert claim_grants.delete(db, claim, by=FLEET) is not None
            for instance in fleet_setup.charged_to(db):
                fleet_setup.delete(db, instance)

        jobs = [("grant", "twin-1", node_id, LAST), ("create", "twin-2", node_id, LAST)] * 2
        answers = crew.run(naively, [(w, f"{n}-{i}", d, c) for i, (w, n, d, c) in enumerate(jobs)])
    assert Counter(answers) == {"granted": 2, "admitted": 2}, "without its guard the race oversells"


# --- one namespace -----------------------------------------------------------------------------------------------


def race_in_one_namespace(db: Database, crew: Crew, node_id: int, rounds: int) -> None:
    for _ in range(rounds):
        [name] = claim_setup.new_namespaces(db, 1)
        fleet_setup.admitted(db, ask(node_id, cpus=2, namespace=name))
        before = claim_setup.claimed_cpus(db)
        answers = crew.run(granting, [(name, LAST)] * EIGHT)

        assert Counter(map(code, answers)) == {"granted": 1, "claim_exists": EIGHT - 1}, answers
        [won] = [answer for answer in answers if isinstance(answer, Granted)]
        assert {answer.claim for answer in answers if isinstance(answer, ClaimRefused)} == {won.uuid}
        assert claim_setup.active_of(db, name) == [won.uuid]
        assert won.used.cpus == 2
        assert claim_setup.claimed_cpus(db) == before + LAST
        fleet_setup.assert_exact(db)


def test_eight_racing_grants_to_one_namespace_create_one_claim(db: Database, db_url: str) -> None:
    node_id = fleet_setup.node(db, cpus=10_000)
    with Threads(db_url, EIGHT) as crew:
        race_in_one_namespace(db, crew, node_id, ROUNDS)


@pytest.mark.slow
@pytest.mark.soak
def test_claim_races_hold_across_eight_processes(maria: Database, mariadb_ledger_url: str) -> None:
    room_for_one_more(maria)
    with Processes(mariadb_ledger_url, EIGHT) as crew:
        race_for_the_last(maria, crew, ROUNDS)
        race_in_one_namespace(maria, crew, fleet_setup.node(maria, cpus=10_000), ROUNDS)

        answers = crew.run(
            claim_setup.naive_grant, [(name, 6_000) for name in claim_setup.new_namespaces(maria, EIGHT)]
        )
    assert Counter(map(code, answers)) == {"granted": EIGHT}, "without its guard the race oversells"


@pytest.fixture
def unconstrained(mariadb_url: str) -> str:
    """A ledger without the constraint of one active claim per namespace, as in a check-then-insert design."""
    database = Database(mariadb_url)
    migrate_quickly(database)
    with database.engine.begin() as conn:
        names = conn.exec_driver_sql("SHOW INDEX FROM namespace_claims WHERE Column_name = 'active_namespace'")
        [index] = [row.Key_name for row in names]
        conn.exec_driver_sql(f"ALTER TABLE namespace_claims DROP INDEX {index}")
    database.close()
    return mariadb_url


def test_check_then_insert_creates_eight_claims_without_constraint(unconstrained: str) -> None:
    database = Database(unconstrained)
    fleet_setup.node(database, cpus=10_000)
    namespaces.ensure(database, "one")
    with Threads(unconstrained, EIGHT) as crew:
        answers = crew.run(claim_setup.naive_grant, [("one", LAST)] * EIGHT)
        many = claim_setup.active_of(database, "one")
    database.close()

    assert Counter(map(code, answers)) == {"granted": EIGHT}
    assert len(many) == EIGHT


def keyed_granting(db: Database, pause: Pause, namespace: str, key: str) -> str:
    keyed = Keyed(namespace="system", key=key, digest="d", status=201)
    return code(claim_setup.grant(db, namespace, LAST, keyed=keyed))


def test_eight_requests_with_one_key_store_one_claim_and_response(db: Database, db_url: str) -> None:
    fleet_setup.node(db, cpus=10_000)
    with Threads(db_url, EIGHT) as crew:
        for number in range(ROUNDS):
            [name] = claim_setup.new_namespaces(db, 1)
            answers = crew.run(keyed_granting, [(name, f"key-{number}")] * EIGHT)

            assert Counter(answers)["granted"] == 1, answers
            assert len(claim_setup.active_of(db, name)) == 1
            kept = fleet_setup.rows(
                db, "SELECT answer FROM idempotency_keys WHERE idempotency_key = :k", k=f"key-{number}"
            )
            assert len(kept) == 1
            assert claim_setup.active_of(db, name)[0] in kept[0]["answer"]
    fleet_setup.assert_exact(db)


# --- expiry and deletion -----------------------------------------------------------------------------------------


def folding(db: Database, pause: Pause, claim: str) -> str:
    return f"folded {db.unit(lambda conn: claim_charges.fold_expired(conn, claim))}"


def deleting(db: Database, pause: Pause, claim: str) -> str:
    return f"deleted {claim_grants.delete(db, claim, by=FLEET) is not None}"


def changing(db: Database, pause: Pause, claim: str) -> str:
    return code(claim_grants.change(db, claim, {"cpus": 1}, by=FLEET))


def releasing(db: Database, pause: Pause, instance: str) -> str:
    return type(fleet_setup.delete(db, instance)).__name__


def again(db: Database, pause: Pause, namespace: str) -> str:
    return code(claim_setup.grant(db, namespace, LAST, 1000))


def either(db: Database, pause: Pause, job: Job, *arguments: Any) -> Any:
    return job(db, pause, *arguments)


def paid_by_claims(db: Database) -> int:
    return int(fleet_setup.rows(db, "SELECT COUNT(*) AS n FROM charges WHERE payer IS NOT NULL")[0]["n"])


def naive_fold(db: Database, pause: Pause, claim: str) -> str:
    """Read the claim's amounts, pause, then return them to the cluster."""
    held = fleet_setup.claim_row(db, claim)
    pause()
    fleet_setup.execute(
        db, "UPDATE namespace_claims SET folded = 1, coverage_state = 'expired' WHERE uuid = :c", c=claim
    )
    fleet_setup.execute(
        db,
        "UPDATE cluster_capacity SET claimed_cpus = claimed_cpus - :l, unclaimed_used_cpus = unclaimed_used_cpus + :u",
        l=held["limit_cpus"],
        u=held["used_cpus"],
    )
    return "folded True"


def test_claim_ended_concurrently_returns_capacity_once(db: Database, db_url: str) -> None:
    node_id = fleet_setup.node(db, cpus=10_000)
    ended = []
    with claim_setup.long_ago(db):
        for name in claim_setup.new_namespaces(db, ROUNDS + 1):
            ended.append(claim_setup.granted(db, name, LAST))
            fleet_setup.admitted(db, ask(node_id, cpus=2, memory_mb=0, namespace=name))
    assert paid_by_claims(db) == ROUNDS + 1
    with Threads(db_url, 5) as crew:
        for claim in ended[:ROUNDS]:
            before = claim_setup.claimed_cpus(db)
            jobs = [(folding, claim.uuid)] * 2 + [(deleting, claim.uuid)] * 2 + [(changing, claim.uuid)]
            answers = crew.run(either, jobs)

            assert Counter(answers)["deleted True"] == 1, answers
            assert Counter(answers)["folded True"] <= 1, answers
            assert answers[4] in {"claim_not_active", "not_found"}
            assert claim_setup.claimed_cpus(db) == before - LAST
            fleet_setup.assert_exact(db)

        crew.run(naive_fold, [(ended[ROUNDS].uuid,)] * 5)
    assert claim_setup.claimed_cpus(db) == -4 * LAST, "without the row lock the claim is credited five times"


def test_release_credits_payer_once_while_claim_is_replaced(db: Database, db_url: str) -> None:
    node_id = fleet_setup.node(db, cpus=10_000)
    names = claim_setup.new_namespaces(db, ROUNDS)
    with claim_setup.long_ago(db):
        first = [claim_setup.granted(db, name, LAST, 1000) for name in names]
        held = {
            name: [fleet_setup.admitted(db, ask(node_id, cpus=2, namespace=name)) for _ in range(2)] for name in names
        }
    assert paid_by_claims(db) == 2 * ROUNDS
    with Threads(db_url, 5) as crew:
        for name, claim in zip(names, first, strict=True):
            leaves, stays = held[name]
            jobs = [(again, name), (releasing, leaves), (releasing, leaves), (folding, claim.uuid), (again, name)]
            answers = crew.run(either, jobs)

            released = Counter(answers[1:3])
            assert released == {"Released": 1, "NothingToRelease": 1}, answers
            assert sorted((answers[0], answers[4])) == ["claim_exists", "granted"], answers
            # Exactly once: the new claim pays for the remaining instances, and released ones are not charged.
            [new] = claim_setup.active_of(db, name)
            payers = fleet_setup.rows(db, "SELECT instance_uuid, payer FROM charges WHERE namespace = :ns", ns=name)
            assert payers == [{"instance_uuid": stays, "payer": new}]
            assert fleet_setup.claim_row(db, new)["used_cpus"] == 2
            fleet_setup.assert_exact(db)


def test_release_credits_expired_claim_until_fold_then_cluster(
    db: Database,
) -> None:
    node_id = fleet_setup.node(db, cpus=100)
    with claim_setup.long_ago(db):
        claim = claim_setup.granted(db, "tenant", 10, 1000)
        before, after, stays = (fleet_setup.admitted(db, ask(node_id, cpus=2, namespace="tenant")) for _ in range(3))
    assert fleet_setup.claim_row(db, claim.uuid)["used_cpus"] == 6
    # The claim covers no new charges but still holds its existing ones.
    outcome = fleet_setup.admit(db, ask(node_id, cpus=1, namespace="tenant"))
    assert isinstance(outcome, Admitted)
    assert outcome.payer is None

    fleet_setup.delete(db, before)
    assert (fleet_setup.claim_row(db, claim.uuid)["used_cpus"], fleet_setup.unclaimed(db)[0]) == (4, 1)
    fleet_setup.assert_exact(db)
    assert db.unit(lambda conn: claim_charges.fold_expired(conn, claim.uuid))
    assert (fleet_setup.claim_row(db, claim.uuid)["used_cpus"], fleet_setup.unclaimed(db)[0]) == (0, 5)
    fleet_setup.delete(db, after)
    assert fleet_setup.unclaimed(db)[0] == 3
    fleet_setup.assert_exact(db)

    new = claim_setup.granted(db, "tenant", 10, 1000)
    assert (new.used.cpus, fleet_setup.unclaimed(db)[0]) == (3, 0)
    assert claim_grants.delete(db, claim.uuid, by=FLEET) is not None, (
        "the old row is deleted and its charges stay with the new claim"
    )
    fleet_setup.assert_exact(db)
    fleet_setup.delete(db, stays)
    assert (fleet_setup.claim_row(db, new.uuid)["used_cpus"], fleet_setup.unclaimed(db)[0]) == (1, 0)
    fleet_setup.assert_exact(db)
