"""Two transactions interleaved step by step: visibility, lock waits and outcome."""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from sqlalchemy import Connection

from fleet.ledger import apply
from fleet.ledger.capacity import charges, release
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry, node_rows, samples
from fleet.ledger.plan import Plan
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted, Busy, Refused
from fleet.model.capacity.resources import Amounts
from fleet.model.errors import NodeNotFound
from fleet.model.nodes.sample import SampleIn
from tests.support.databases.row_locks import Other, open_transaction
from tests.support.ledger import claim_setup, fleet_setup
from tests.support.ledger.charge_requests import NodeAsk
from tests.support.ledger.fleet_setup import PLAIN, ask


def writing(conn: Connection, plan: Plan) -> Any:
    """One plan's transaction, not committed yet."""
    return apply._write(conn, plan)


def late(db: Database, based: NodeAsk) -> Any:
    """A resize that has read the charge already, as `based.held` says."""
    return apply._apply(db, Plan(charge=based.resized(), guards=based.guards))


def sample(name: str, **figures: Any) -> SampleIn:
    return SampleIn(name, fleet_setup.figures(**{"cpus": 8, "memory_mb": 8192, **figures}))


def publishing(name: str, **figures: Any) -> Callable[[Connection], None]:
    return lambda conn: samples._publish_batch(conn, [sample(name, **figures)], PLAIN, ids={}, guest_loads={})


def test_no_admission_commits_after_acknowledged_cordon(maria: Database, mariadb_ledger_url: str) -> None:
    node_id = fleet_setup.node(maria, "n", cpus=8)
    with open_transaction(maria) as conn:
        samples.write_scheduling(conn, "n", "cordoned", by=FLEET)
        assert fleet_setup.admit(maria, ask(node_id)) == Busy(node_id)

    refused = fleet_setup.admit(maria, ask(node_id))
    assert isinstance(refused, Refused)
    assert (refused.ineligible, refused.scheduling) == ("scheduling", "cordoned")


def test_cordon_waits_for_admission_that_came_first(maria: Database, mariadb_ledger_url: str) -> None:
    node_id = fleet_setup.node(maria, "n", cpus=8)
    wanted = ask(node_id)
    with open_transaction(maria) as conn:
        conn.exec_driver_sql(f"UPDATE scheduler_node_capacity SET used_cpus = used_cpus WHERE node_id = {node_id}")
        other = Other(mariadb_ledger_url, lambda db: samples.set_scheduling(db, "n", "cordoned", by=FLEET))
        other.stands(maria)
        assert fleet_setup.row(maria, node_id)["scheduling"] == "enabled"
    other.result()

    assert fleet_setup.row(maria, node_id)["scheduling"] == "cordoned"
    assert isinstance(fleet_setup.admit(maria, wanted), Refused)


def test_publish_that_waited_for_cordon_keeps_it(maria: Database, mariadb_ledger_url: str) -> None:
    node_id = fleet_setup.node(maria, "n", cpus=8)
    with open_transaction(maria) as conn:
        samples.write_scheduling(conn, "n", "cordoned", by=FLEET)
        other = Other(mariadb_ledger_url, lambda db: fleet_setup.publish(db, "n", cpus=8))
        other.stands(maria)
    other.result()

    assert fleet_setup.row(maria, node_id)["scheduling"] == "cordoned"


def test_cordon_during_first_publish_reaches_new_row(maria: Database, mariadb_ledger_url: str) -> None:
    node_id = fleet_setup.register(maria, "n")
    with open_transaction(maria) as conn:
        publishing("n")(conn)
        other = Other(mariadb_ledger_url, lambda db: samples.set_scheduling(db, "n", "cordoned", by=FLEET))
        other.stands(maria)
    other.result()

    assert fleet_setup.row(maria, node_id)["scheduling"] == "cordoned"
    fleet_setup.assert_exact(maria)


def test_first_publish_during_cordon_writes_it_into_new_row(maria: Database, mariadb_ledger_url: str) -> None:
    node_id = fleet_setup.register(maria, "n")
    with open_transaction(maria) as conn:
        samples.write_scheduling(conn, "n", "cordoned", by=FLEET)
        other = Other(mariadb_ledger_url, lambda db: db.unit(publishing("n")))
        other.stands(maria)
    other.result()

    assert fleet_setup.row(maria, node_id)["scheduling"] == "cordoned"


def test_two_first_publishes_at_once_both_succeed(maria: Database, mariadb_ledger_url: str) -> None:
    node_id = fleet_setup.register(maria, "n")
    with open_transaction(maria) as conn:
        samples.LOCK_NODE.one(conn, name="n")
        other = Other(mariadb_ledger_url, lambda db: fleet_setup.publish(db, "n", cpus=9))
        other.stands(maria)  # it has found no capacity row, and waits for the node's own
        publishing("n")(conn)
    other.result()

    assert fleet_setup.row(maria, node_id)["limit_cpus"] == 9
    assert fleet_setup.cluster(maria)["counted_nodes"] == 1
    fleet_setup.assert_exact(maria)


@pytest.mark.parametrize("published_before", [True, False])
def test_publish_that_waited_for_removal_does_not_bring_node_back(
    maria: Database, mariadb_ledger_url: str, *, published_before: bool
) -> None:
    node_id = fleet_setup.register(maria, "n")
    if published_before:
        fleet_setup.publish(maria, "n", cpus=8)
    with open_transaction(maria) as conn:
        samples._remove(conn, "n", "test")
        other = Other(mariadb_ledger_url, lambda db: fleet_setup.publish(db, "n", cpus=8))
        other.stands(maria)
    with pytest.raises(NodeNotFound):
        other.result()

    gone = node_registry.get(maria, "n", deleted=True)
    assert gone is not None
    assert (str(gone.state), gone.row) == ("deleted", None)
    assert isinstance(fleet_setup.admit(maria, ask(node_id)), Refused)
    fleet_setup.assert_exact(maria)


def test_removal_during_first_publish_deletes_new_row(maria: Database, mariadb_ledger_url: str) -> None:
    node_id = fleet_setup.register(maria, "n")
    with open_transaction(maria) as conn:
        publishing("n")(conn)
        other = Other(mariadb_ledger_url, lambda db: samples.remove_node(db, "n", by=FLEET))
        other.stands(maria)
    other.result()

    gone = node_registry.get(maria, "n", deleted=True)
    assert gone is not None
    assert (str(gone.state), gone.row) == ("deleted", None)
    assert fleet_setup.cluster(maria)["counted_nodes"] == 0
    assert isinstance(fleet_setup.admit(maria, ask(node_id)), Refused)


def test_publish_while_charge_settles_leaves_pending_exact(maria: Database, mariadb_ledger_url: str) -> None:
    node_id = fleet_setup.node(maria, "n", cpus=8)
    instance = fleet_setup.admitted(maria, ask(node_id, memory_mb=512))
    with open_transaction(maria) as conn:
        charges.settle(conn, instance)
        other = Other(mariadb_ledger_url, lambda db: fleet_setup.publish(db, "n", cpus=8))
        other.stands(maria)
    other.result()

    fleet_setup.assert_exact(maria)
    fleet_setup.publish(maria, "n", cpus=8)
    assert fleet_setup.row(maria, node_id)["pending_memory_mb"] == 0
    fleet_setup.assert_exact(maria)


def test_settle_that_waits_for_its_node_holds_no_lock_on_charge(maria: Database, mariadb_ledger_url: str) -> None:
    node_id = fleet_setup.node(maria, "n", cpus=8)
    instance = fleet_setup.admitted(maria, ask(node_id))
    with open_transaction(maria) as conn:
        node_rows.lock(conn, node_id)
        other = Other(mariadb_ledger_url, lambda db: fleet_setup.settle(db, instance))
        other.stands(maria)
        assert conn.exec_driver_sql("SELECT * FROM charges FOR UPDATE NOWAIT").one().settled_at is None
    assert other.result()


def test_release_that_settle_and_publish_overtook_leaves_pending_exact(
    maria: Database, mariadb_ledger_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    node_id = fleet_setup.node(maria, "n", cpus=8)
    instance, stays = (fleet_setup.admitted(maria, ask(node_id, memory_mb=512)) for _ in range(2))
    lock_node = node_rows.lock

    def overtaken(conn: Connection, node: int) -> Any:
        monkeypatch.undo()
        fleet_setup.settle(maria, instance)
        fleet_setup.publish(maria, "n", cpus=8)
        return lock_node(conn, node)

    monkeypatch.setattr(node_rows, "lock", overtaken)
    fleet_setup.delete(maria, instance)

    assert set(fleet_setup.charged_to(maria)) == {stays}
    assert fleet_setup.row(maria, node_id)["pending_memory_mb"] == 512
    fleet_setup.assert_exact(maria)


def test_release_follows_charge_that_moves_away_under_it(maria: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    here, there = fleet_setup.node(maria, cpus=8), fleet_setup.node(maria, cpus=8)
    instance = fleet_setup.admitted(maria, ask(here))
    lock_node = node_rows.lock

    def overtaken(conn: Connection, node: int) -> Any:
        monkeypatch.undo()
        moved = fleet_setup.admit(maria, ask(there, instance_uuid=instance, source=here))
        assert isinstance(moved, Admitted)
        return lock_node(conn, node)

    monkeypatch.setattr(node_rows, "lock", overtaken)
    assert isinstance(fleet_setup.delete(maria, instance), release.Released)

    assert fleet_setup.charged_to(maria) == {}
    assert fleet_setup.used(maria, here) == fleet_setup.used(maria, there) == (0, 0, 0, 0)
    fleet_setup.assert_exact(maria)


def test_release_during_move_has_one_of_two_valid_outcomes(maria: Database, mariadb_ledger_url: str) -> None:
    here, there = fleet_setup.node(maria, cpus=8), fleet_setup.node(maria, cpus=8)
    instance = fleet_setup.admitted(maria, ask(here))
    with open_transaction(maria) as conn:
        writing(conn, fleet_setup.deletion(instance))
        moving = ask(there, instance_uuid=instance, source=here)
        other = Other(mariadb_ledger_url, lambda db: fleet_setup.admit(db, moving))
        other.stands(maria)

    assert not isinstance(other.result(), Admitted)
    assert fleet_setup.charged_to(maria) == {}
    assert fleet_setup.used(maria, here) == fleet_setup.used(maria, there) == (0, 0, 0, 0)
    fleet_setup.assert_exact(maria)


def test_release_racing_with_move_start_leaves_no_charge(maria: Database, mariadb_ledger_url: str) -> None:
    here, there = fleet_setup.node(maria, cpus=8), fleet_setup.node(maria, cpus=8)
    for release_first in (True, False):
        instance = fleet_setup.admitted(maria, ask(here))
        moving = ask(there, instance_uuid=instance)
        with open_transaction(maria) as conn:
            if release_first:
                writing(conn, fleet_setup.deletion(instance))
                other = Other(mariadb_ledger_url, functools.partial(fleet_setup.begin, wanted=moving))
            else:
                writing(conn, Plan(charge=moving.moved(), guards=moving.guards))
                charges.lock(conn, instance, "primary")
                other = Other(mariadb_ledger_url, functools.partial(fleet_setup.delete, instance=instance))
            other.stands(maria)
        other.result()

        assert fleet_setup.charged_to(maria) == {}
        assert fleet_setup.used(maria, here) == fleet_setup.used(maria, there) == (0, 0, 0, 0)
        fleet_setup.assert_exact(maria)


# --- growth in place ---------------------------------------------------------------------------------------------


def growing(conn: Connection, wanted: NodeAsk, **held: int) -> None:
    """One growth's transaction, not committed yet."""
    based = replace(wanted, held=Amounts(**{"cpus": 1, "memory_mb": 1, "instances": 1, **held}))
    assert isinstance(writing(conn, Plan(charge=based.resized(), guards=based.guards)), Admitted)


def test_growth_never_waits_for_its_node(maria: Database) -> None:
    node_id = fleet_setup.node(maria, "n", cpus=8)
    instance = fleet_setup.admitted(maria, ask(node_id))
    with open_transaction(maria) as conn:
        samples.write_scheduling(conn, "n", "cordoned", by=FLEET)
        assert fleet_setup.grow(maria, ask(node_id, cpus=2, instance_uuid=instance)) == Busy(node_id)


def test_publish_that_waited_for_growth_counts_it_as_pending(maria: Database, mariadb_ledger_url: str) -> None:
    node_id = fleet_setup.node(maria, "n", cpus=8)
    instance = fleet_setup.admitted(maria, ask(node_id))
    fleet_setup.settle(maria, instance)
    fleet_setup.publish(maria, "n", cpus=8)
    with open_transaction(maria) as conn:
        growing(conn, ask(node_id, memory_mb=513, instance_uuid=instance))
        other = Other(mariadb_ledger_url, lambda db: fleet_setup.publish(db, "n", cpus=8, age=60))
        other.stands(maria)
    other.result()

    fleet_setup.assert_exact(maria)
    assert fleet_setup.row(maria, node_id)["pending_memory_mb"] == 513
    fleet_setup.publish(maria, "n", cpus=8)
    assert fleet_setup.row(maria, node_id)["pending_memory_mb"] == 0
    fleet_setup.assert_exact(maria)


def test_growth_that_publish_overtook_charges_against_new_sample(
    maria: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    node_id = fleet_setup.node(maria, "n", cpus=8)
    instance = fleet_setup.admitted(maria, ask(node_id))
    fleet_setup.settle(maria, instance)
    assert isinstance(fleet_setup.grow(maria, ask(node_id, memory_mb=101, instance_uuid=instance)), Admitted)
    write = apply._apply

    def overtaken(db: Database, plan: Plan) -> Any:
        fleet_setup.publish(maria, "n", cpus=8)
        return write(db, plan)

    monkeypatch.setattr(apply, "_apply", overtaken)
    assert isinstance(fleet_setup.grow(maria, ask(node_id, memory_mb=201, instance_uuid=instance)), Admitted)

    assert fleet_setup.row(maria, node_id)["pending_memory_mb"] == 100
    fleet_setup.assert_exact(maria)


def test_release_that_waited_for_growth_gives_grown_amounts_back(maria: Database, mariadb_ledger_url: str) -> None:
    node_id = fleet_setup.node(maria, cpus=8)
    instance = fleet_setup.admitted(maria, ask(node_id))
    with open_transaction(maria) as conn:
        growing(conn, ask(node_id, cpus=5, memory_mb=64, instance_uuid=instance))
        other = Other(mariadb_ledger_url, functools.partial(fleet_setup.delete, instance=instance))
        other.stands(maria)
    released = other.result()

    assert [charge.amounts for charge in released.charges] == [Amounts(5, 64, 0, 1)]
    assert fleet_setup.used(maria, node_id) == (0, 0, 0, 0)
    assert fleet_setup.unclaimed(maria) == (0, 0, 0)
    fleet_setup.assert_exact(maria)


def test_growth_during_release_is_busy_and_finds_no_charge_after_it(maria: Database) -> None:
    node_id = fleet_setup.node(maria, cpus=8)
    instance = fleet_setup.admitted(maria, ask(node_id))
    wanted = ask(node_id, cpus=5, instance_uuid=instance)
    with open_transaction(maria) as conn:
        writing(conn, fleet_setup.deletion(instance))
        assert fleet_setup.grow(maria, wanted) == Busy(node_id)

    # One resize read the charge before the release; the other reads it now.
    for outcome in (late(maria, replace(wanted, held=Amounts(1, 1, 0, 1))), fleet_setup.grow(maria, wanted)):
        assert isinstance(outcome, Refused)
        assert outcome.ineligible == "no_charge"
    assert fleet_setup.used(maria, node_id) == (0, 0, 0, 0)
    fleet_setup.assert_exact(maria)


@pytest.mark.parametrize("growth_first", [True, False])
def test_growth_racing_with_move_start_leaves_one_size(
    maria: Database, mariadb_ledger_url: str, *, growth_first: bool
) -> None:
    here, there = fleet_setup.node(maria, cpus=8), fleet_setup.node(maria, cpus=8)
    instance = fleet_setup.admitted(maria, ask(here))
    fleet_setup.settle(maria, instance)
    wanted, moving = ask(here, cpus=5, instance_uuid=instance), ask(there, instance_uuid=instance)
    with open_transaction(maria) as conn:
        if growth_first:
            growing(conn, wanted)
            other = Other(mariadb_ledger_url, functools.partial(fleet_setup.begin, wanted=moving))
        else:
            writing(conn, Plan(charge=moving.moved(), guards=moving.guards))
            charges.lock(conn, instance, "primary")
            other = Other(mariadb_ledger_url, functools.partial(fleet_setup.grow, wanted=wanted))
        other.stands(maria)
    outcome = other.result()

    assert isinstance(outcome, Refused)
    assert outcome.ineligible == ("charge_changed" if growth_first else "charge_moving")
    assert fleet_setup.used(maria, here)[0] == (5 if growth_first else 1)
    fleet_setup.assert_exact(maria)


def test_growth_while_move_settles_finds_charge_elsewhere(maria: Database, mariadb_ledger_url: str) -> None:
    here, there = fleet_setup.node(maria, cpus=8), fleet_setup.node(maria, cpus=8)
    instance = fleet_setup.admitted(maria, ask(here))
    fleet_setup.settle(maria, instance)
    moving = ask(there, instance_uuid=instance)
    assert isinstance(fleet_setup.begin(maria, moving), Admitted)
    wanted = ask(here, cpus=5, instance_uuid=instance)
    # The resize read the charge on the old node and blocks on the settle when it takes its lock.
    based = replace(wanted, held=Amounts(1, 1, 0, 1))

    def settling(db: Database) -> bool:
        return fleet_setup.arrive(db, instance, moving)

    with open_transaction(maria) as conn:
        conn.exec_driver_sql(f"UPDATE scheduler_node_capacity SET used_cpus = used_cpus WHERE node_id = {there}")
        other = Other(mariadb_ledger_url, settling)
        other.stands(maria)
        assert late(maria, based) == Busy(here)
    assert other.result()

    outcome = late(maria, based)
    assert isinstance(outcome, Refused)
    assert outcome.ineligible == "charge_elsewhere"
    assert (fleet_setup.used(maria, here)[0], fleet_setup.used(maria, there)[0]) == (0, 1)
    fleet_setup.assert_exact(maria)


def test_cluster_pays_growth_if_claim_expires_before_lock(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    node_id = fleet_setup.node(db, cpus=16)
    with claim_setup.long_ago(db):
        claim = fleet_setup.claim(db, limit=(4, 40, 4), namespace="claimed")
        instance = fleet_setup.admitted(db, ask(node_id, cpus=2, namespace="claimed"))
        wanted = ask(node_id, cpus=3, namespace="claimed", claim_hard=True, instance_uuid=instance)
        assert fleet_setup.claim_row(db, claim)["used_cpus"] == 2
        met = claim_setup.ending_before_it_pays(monkeypatch, db, claim)

        assert fleet_setup.grow(db, wanted) == Admitted(node_id, payer=None)
    assert met == [claim]
    assert (fleet_setup.claim_row(db, claim)["used_cpus"], fleet_setup.unclaimed(db)[0]) == (0, 3)
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("forced", [False, True])
def test_first_sample_waits_for_concurrent_charge_and_counts_it(
    maria: Database, mariadb_ledger_url: str, *, forced: bool
) -> None:
    fleet_setup.node(maria, "big", cpus=64)
    node_id = fleet_setup.register(maria, "new")
    wanted = ask(node_id, cpus=2, admit_unsized=True, enforce=not forced)
    others: list[Other] = []

    def meanwhile() -> None:
        others.append(Other(mariadb_ledger_url, lambda db: fleet_setup.publish(db, "new", cpus=8)))
        others[0].stands(maria)

    with fleet_setup.interrupted(meanwhile):
        outcome = fleet_setup.applied(maria, fleet_setup.plan_of(wanted))
    others[0].result()

    assert isinstance(outcome, Admitted)
    assert outcome.unguarded
    assert fleet_setup.used(maria, node_id)[0] == 2
    fleet_setup.assert_exact(maria)


@pytest.mark.parametrize("forced", [False, True])
def test_charge_waits_for_concurrent_first_sample_and_finds_row(
    maria: Database, mariadb_ledger_url: str, *, forced: bool
) -> None:
    fleet_setup.node(maria, "big", cpus=64)
    node_id = fleet_setup.register(maria, "new")
    wanted = ask(node_id, cpus=2, admit_unsized=True, enforce=not forced)
    with open_transaction(maria) as conn:
        conn.exec_driver_sql(f"SELECT id FROM nodes WHERE id = {node_id} FOR UPDATE")
        other = Other(mariadb_ledger_url, lambda db: fleet_setup.admit(db, wanted))
        other.stands(maria)
        publishing("new")(conn)
    outcome = other.result()

    if forced:
        assert isinstance(outcome, Admitted)
        assert not outcome.unguarded
        assert fleet_setup.used(maria, node_id)[0] == 2
    else:
        # The node now has a ledger row, and the next attempt is checked against it.
        assert isinstance(outcome, Refused)
        assert isinstance(fleet_setup.admit(maria, wanted), Admitted)
    fleet_setup.assert_exact(maria)
