"""Forced interleavings with a growing move: in any order, totals are exact and nothing is paid twice.

The second transaction starts once the first has written its rows and locked its nodes and charges, but not its payer.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import pytest

from fleet.ledger.capacity.release import NothingToRelease, Released
from fleet.ledger.checks import reconcile
from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane import leases
from fleet.model.capacity.admission import AdmissionOutcome, Admitted, Refused
from tests.support.databases.row_locks import Other, open_transaction
from tests.support.ledger import claim_setup, fleet_setup, move_setup
from tests.support.ledger.charge_requests import NodeAsk
from tests.support.ledger.fleet_setup import PLAIN
from tests.support.ledger.growth_setup import placed
from tests.support.ledger.move_setup import begun, claimed, to

CLAIMED = "claimed"
Work = Callable[[Database], Any]


class Meeting:
    """Runs the other transaction in the middle of the first, which goes on once that one waits or is done."""

    def __init__(self, db: Database, url: str, work: Work) -> None:
        self._db, self._url, self._work = db, url, work
        self._other: Other | None = None

    def _meet(self) -> None:
        self._other = Other(self._url, self._work)
        self._other.stands(self._db)

    def met_by(self, first: Callable[[], Any]) -> Any:
        """Return the first transaction's outcome."""
        with fleet_setup.interrupted(self._meet):
            return first()

    def result(self) -> Any:
        assert self._other is not None
        return self._other.result()


def fleet(db: Database, **more: Any) -> tuple[int, int, str, NodeAsk]:
    """Two nodes, an instance on the first, and its move to the second in a larger size."""
    here, there = fleet_setup.node(db, "here", cpus=8), fleet_setup.node(db, "there", cpus=8)
    instance = placed(db, here, cpus=2, memory_mb=10, **more)
    return here, there, instance, to(db, there, instance, cpus=5, memory_mb=4, **more)


def settling(wanted: NodeAsk) -> Work:
    return lambda db: move_setup.settled(db, wanted)


def aborting(wanted: NodeAsk) -> Work:
    return lambda db: fleet_setup.abort(db, wanted.instance_uuid, "given up")


def deleting(wanted: NodeAsk) -> Work:
    return lambda db: fleet_setup.delete(db, wanted.instance_uuid)


def ended(db: Database, wanted: NodeAsk, ends: str, meeting: Meeting) -> bool:
    """End the move, and run the other transaction before the commit."""

    instance = wanted.instance_uuid
    if ends == "settle":
        return bool(meeting.met_by(lambda: fleet_setup.arrive(db, instance, wanted)))
    return bool(meeting.met_by(lambda: fleet_setup.abort(db, instance, "given up")))


@pytest.mark.parametrize("second", [settling, aborting, deleting])
def test_transaction_during_move_settle_sees_it_settled(
    maria: Database, mariadb_ledger_url: str, second: Callable[[NodeAsk], Work]
) -> None:
    here, there, _, wanted = fleet(maria)
    begun(maria, wanted)
    meeting = Meeting(maria, mariadb_ledger_url, second(wanted))

    assert ended(maria, wanted, "settle", meeting)
    answer = meeting.result()
    gone = second is deleting
    assert isinstance(answer, Released) if gone else answer is False
    assert fleet_setup.used(maria, here) == (0, 0, 0, 0)
    assert fleet_setup.used(maria, there)[:2] == ((0, 0) if gone else (5, 4))
    assert fleet_setup.unclaimed(maria) == ((0, 0, 0) if gone else (5, 4, 0))
    fleet_setup.assert_exact(maria)


@pytest.mark.parametrize("second", [settling, aborting, deleting])
def test_transaction_during_move_abort_sees_it_aborted(
    maria: Database, mariadb_ledger_url: str, second: Callable[[NodeAsk], Work]
) -> None:
    here, there, _, wanted = fleet(maria)
    begun(maria, wanted)
    meeting = Meeting(maria, mariadb_ledger_url, second(wanted))

    assert ended(maria, wanted, "abort", meeting)
    answer = meeting.result()
    gone = second is deleting
    assert isinstance(answer, Released) if gone else answer is False
    assert fleet_setup.used(maria, there) == (0, 0, 0, 0)
    assert fleet_setup.used(maria, here)[:2] == ((0, 0) if gone else (2, 10))
    assert fleet_setup.unclaimed(maria) == ((0, 0, 0) if gone else (2, 10, 0))
    fleet_setup.assert_exact(maria)


@pytest.mark.parametrize("second", [settling, aborting])
def test_transaction_during_mid_move_release_finds_no_move(
    maria: Database, mariadb_ledger_url: str, second: Callable[[NodeAsk], Work]
) -> None:
    here, there, _, wanted = fleet(maria)
    begun(maria, wanted)
    meeting = Meeting(maria, mariadb_ledger_url, second(wanted))

    released = meeting.met_by(lambda: fleet_setup.delete(maria, wanted.instance_uuid))
    assert isinstance(released, Released)
    assert meeting.result() is False
    assert fleet_setup.used(maria, here) == fleet_setup.used(maria, there) == (0, 0, 0, 0)
    assert fleet_setup.unclaimed(maria) == (0, 0, 0)
    assert isinstance(fleet_setup.delete(maria, wanted.instance_uuid), NothingToRelease)
    fleet_setup.assert_exact(maria)


@pytest.mark.parametrize("name", ["here", "there"])
@pytest.mark.parametrize("ends", ["settle", "abort"])
def test_publish_during_move_end_counts_final_charges(
    maria: Database, mariadb_ledger_url: str, name: str, ends: str
) -> None:
    _, _, _, wanted = fleet(maria)
    begun(maria, wanted)
    meeting = Meeting(maria, mariadb_ledger_url, lambda db: fleet_setup.publish(db, name, cpus=8))

    assert ended(maria, wanted, ends, meeting)
    meeting.result()
    fleet_setup.assert_exact(maria)


def test_publish_waiting_for_growing_move_counts_it_fully_as_pending(maria: Database, mariadb_ledger_url: str) -> None:
    _, there, _, wanted = fleet(maria)
    meeting = Meeting(maria, mariadb_ledger_url, lambda db: fleet_setup.publish(db, "there", cpus=8))

    assert isinstance(meeting.met_by(lambda: fleet_setup.begin(maria, wanted)), Admitted)
    meeting.result()
    assert fleet_setup.row(maria, there)["pending_memory_mb"] == 4
    fleet_setup.assert_exact(maria)


@pytest.mark.parametrize("has_room", [False, True])
def test_cluster_pays_move_if_claim_expires_before_lock(
    db: Database, monkeypatch: pytest.MonkeyPatch, *, has_room: bool
) -> None:
    _, there, _, wanted = fleet(db, namespace=CLAIMED, claim_hard=True)
    with claim_setup.long_ago(db):
        # A claim that is granted takes the charge over.
        claim = claim_setup.granted(db, CLAIMED, 8 if has_room else 4, 40, 4).uuid
        assert claimed(db, claim) == (2, 10, 0)
        met = claim_setup.ending_before_it_pays(monkeypatch, db, claim)

        assert fleet_setup.begin(db, wanted) == Admitted(there, payer=None)
    assert met == [claim]
    assert (claimed(db, claim), fleet_setup.unclaimed(db)) == ((0, 0, 0), (5, 10, 0))
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("ends", ["settle", "abort"])
def test_cluster_is_credited_if_claim_is_folded_during_move_end(
    maria: Database, mariadb_ledger_url: str, ends: str
) -> None:
    _, _, _, wanted = fleet(maria, namespace=CLAIMED)
    with claim_setup.long_ago(maria):
        claim = claim_setup.granted(maria, CLAIMED, 9, 40, 4).uuid
        assert begun(maria, wanted).payer == claim
    assert claimed(maria, claim) == (5, 10, 0)
    lease = leases.acquire(maria, "reconciler", "test", 600)
    assert lease is not None
    meeting = Meeting(maria, mariadb_ledger_url, lambda db: reconcile.reconcile(db, lease, PLAIN))

    assert ended(maria, wanted, ends, meeting)
    report = meeting.result()
    assert (report.claims_expired, report.corrections) == (1, ())
    assert (claimed(maria, claim), fleet_setup.unclaimed(maria)) == (
        (0, 0, 0),
        (5, 4, 0) if ends == "settle" else (2, 10, 0),
    )
    fleet_setup.assert_exact(maria)


def test_two_growing_moves_of_one_instance_at_once_hold_one_destination(
    maria: Database, mariadb_ledger_url: str
) -> None:
    here, there, instance, wanted = fleet(maria)
    third = fleet_setup.node(maria, cpus=8)
    elsewhere = to(maria, third, instance, cpus=7, memory_mb=20)
    meeting = Meeting(maria, mariadb_ledger_url, functools.partial(fleet_setup.begin, wanted=elsewhere))

    assert isinstance(meeting.met_by(lambda: fleet_setup.begin(maria, wanted)), Admitted)
    outcome: AdmissionOutcome = meeting.result()
    assert not isinstance(outcome, Admitted | Refused)
    assert [fleet_setup.used(maria, node)[0] for node in (here, there, third)] == [2, 5, 0]
    assert fleet_setup.unclaimed(maria) == (5, 10, 0)
    fleet_setup.assert_exact(maria)


def test_waiting_abort_locks_nodes_of_replacement_move(maria: Database, mariadb_ledger_url: str) -> None:
    here, there, _, wanted = fleet(maria)
    third = fleet_setup.node(maria, "third", cpus=8)
    begun(maria, wanted)
    amounts = [name for name in fleet_setup.row(maria, here) if name.startswith(("used_", "pending_"))]
    with open_transaction(maria) as conn:
        conn.exec_driver_sql(f"SELECT node_id FROM scheduler_node_capacity WHERE node_id = {here} FOR UPDATE")
        other = Other(mariadb_ledger_url, aborting(wanted))
        other.stands(maria)
        # Simulate an abort followed by a new move to the third node.
        conn.exec_driver_sql(f"UPDATE charges SET node_id = {third} WHERE role = 'incoming'")
        for name in amounts:
            was = fleet_setup.row(maria, there)[name]
            conn.exec_driver_sql(f"UPDATE scheduler_node_capacity SET {name} = {was} WHERE node_id = {third}")
            conn.exec_driver_sql(f"UPDATE scheduler_node_capacity SET {name} = 0 WHERE node_id = {there}")
    assert other.result()

    assert [fleet_setup.used(maria, node)[0] for node in (here, there, third)] == [2, 0, 0]
    (event,) = fleet_setup.events_of(maria, "instance move aborted")
    assert f'"refused_node_id":{third}' in event["payload"]
    fleet_setup.assert_exact(maria)


@pytest.mark.parametrize("ends", ["settle", "abort"])
def test_counter_underflow_at_move_end_is_reported(db: Database, ends: str) -> None:
    here, there, instance, wanted = fleet(db)
    begun(db, wanted)
    node_id = here if ends == "settle" else there
    fleet_setup.execute(db, "UPDATE scheduler_node_capacity SET used_memory_mb = 1 WHERE node_id = :i", i=node_id)

    assert move_setup.settled(db, wanted) if ends == "settle" else fleet_setup.abort(db, instance, "given up")

    (event,) = fleet_setup.events_of(db, "capacity counter clamped at zero")
    assert f"node {node_id} used_memory_mb" in event["payload"]
    fleet_setup.assert_exact(db)
