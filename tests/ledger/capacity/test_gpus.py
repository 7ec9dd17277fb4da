"""GPUs in the ledger: allocated with the charge by uuid or count, released exactly, refreshed by uuid."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from fleet.ledger.checks import observed_domains
from fleet.ledger.checks.reconcile import reconcile
from fleet.ledger.checks.verify import verify
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry, samples
from fleet.ledger.plan import Growth, Plan
from fleet.ledger.records.control_plane import leases
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted, AlreadyPlaced, Refused, Stage
from fleet.model.errors import Conflict, InvalidRequest
from fleet.model.hardware.gpu_report import ReportedUnit
from tests.support.ledger import fleet_setup, gpu_setup
from tests.support.ledger.gpu_setup import ask, card, slice_of

# --- allocation --------------------------------------------------------------------------------------------------


def admitted(db: Database, wanted: Any) -> Admitted:
    outcome = fleet_setup.admit(db, wanted)
    assert isinstance(outcome, Admitted), outcome
    return outcome


def test_instance_gets_first_free_cards_in_inventory_order(db: Database) -> None:
    node_id = gpu_setup.node(db, gpus=[card("GPU-c"), card("GPU-a"), card("GPU-b")])
    wanted = ask(node_id, 2)

    assert admitted(db, wanted).gpu_uuids == ("GPU-c", "GPU-a")
    assert gpu_setup.bound(db) == {"GPU-c": wanted.instance_uuid, "GPU-a": wanted.instance_uuid}
    assert admitted(db, ask(node_id)).gpu_uuids == ("GPU-b",)
    fleet_setup.assert_exact(db)


def test_gpu_shortage_is_refused_with_figures_and_writes_nothing(db: Database) -> None:
    node_id = gpu_setup.node(db, gpus=[card(), card()])
    admitted(db, ask(node_id))

    outcome = fleet_setup.admit(db, ask(node_id, 2))

    assert isinstance(outcome, Refused)
    assert (outcome.failing_stage, outcome.ineligible) == (Stage.GPU, "")
    (figure,) = outcome.figures
    assert (figure.dimension, figure.limit, figure.used, figure.requested) == ("gpus", 2, 1, 2)
    assert figure.exceeded
    assert fleet_setup.used(db, node_id)[3] == 1
    fleet_setup.assert_exact(db)


def test_count_only_node_allocates_up_to_its_count(db: Database) -> None:
    node_id = gpu_setup.node(db, gpu_count=3, gpu_kind="a100", mig_profiles={"1g.10gb": 2})

    assert admitted(db, ask(node_id, 2, "a100")).gpu_uuids == ()
    admitted(db, ask(node_id, 2, "a100", "1g.10gb"))
    for refused in (ask(node_id, 2), ask(node_id, 1, "A100"), ask(node_id, 1, "", "1g.10gb")):
        outcome = fleet_setup.admit(db, refused)
        assert isinstance(outcome, Refused)
        assert outcome.failing_stage is Stage.GPU
    assert (gpu_setup.pool(db, node_id), gpu_setup.pool(db, node_id, "1g.10gb")) == ((2, 3), (2, 2))
    fleet_setup.assert_exact(db)


def test_declared_count_withholds_remaining_cards(db: Database) -> None:
    node_id = gpu_setup.node(db, gpus=[card(), card(), card()], gpu_count=2)
    first = ask(node_id)
    admitted(db, first)

    assert isinstance(fleet_setup.admit(db, ask(node_id, 2)), Refused)
    admitted(db, ask(node_id))
    assert isinstance(fleet_setup.admit(db, ask(node_id)), Refused)
    fleet_setup.delete(db, first.instance_uuid)
    admitted(db, ask(node_id))
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("hindered", [{"mig_mode": True}])
def test_card_in_mig_mode_is_not_allocated_whole(db: Database, hindered: dict[str, Any]) -> None:
    node_id = gpu_setup.node(db, gpus=[card("GPU-cut", **hindered), card("GPU-whole")])

    assert admitted(db, ask(node_id)).gpu_uuids == ("GPU-whole",)
    assert isinstance(fleet_setup.admit(db, ask(node_id)), Refused)


def test_repeated_create_gets_no_second_card(db: Database) -> None:
    node_id = gpu_setup.node(db, gpus=[card(), card()])
    wanted = ask(node_id)
    admitted(db, wanted)

    assert fleet_setup.admit(db, wanted) == AlreadyPlaced(node_id)
    assert len(gpu_setup.bound(db)) == 1


# --- release -----------------------------------------------------------------------------------------------------


def test_release_of_one_a100_leaves_other_instance_bound(db: Database) -> None:
    node_id = gpu_setup.node(db, gpus=[card("GPU-1"), card("GPU-2")])
    first, second = ask(node_id, kind="a100"), ask(node_id, kind="a100")
    admitted(db, first)
    admitted(db, second)

    fleet_setup.delete(db, first.instance_uuid)
    fleet_setup.delete(db, first.instance_uuid)

    assert gpu_setup.bound(db) == {"GPU-2": second.instance_uuid}
    fleet_setup.assert_exact(db)
    assert admitted(db, ask(node_id)).gpu_uuids == ("GPU-1",)


def test_counted_gpus_are_released_once(db: Database) -> None:
    node_id = gpu_setup.node(db, gpu_count=4)
    first, second = ask(node_id, 3), ask(node_id)
    admitted(db, first)
    admitted(db, second)
    for _ in range(2):
        fleet_setup.delete(db, first.instance_uuid)
    assert gpu_setup.pool(db, node_id) == (1, 4)
    fleet_setup.assert_exact(db)


def moving(db: Database) -> tuple[int, int, Any]:
    here, there = (gpu_setup.node(db, gpus=[card(f"GPU-{side}-1"), card(f"GPU-{side}-2")]) for side in "ab")
    wanted = ask(here, 1, sleepy=True)
    admitted(db, wanted)
    fleet_setup.settle(db, wanted.instance_uuid)
    return here, there, wanted


@pytest.mark.parametrize(("end", "held"), [("settle", "GPU-b-1"), ("abort", "GPU-a-1"), ("release", None)])
def test_move_holds_units_on_both_nodes_until_it_ends(db: Database, end: str, held: str | None) -> None:
    here, there, wanted = moving(db)
    uuid = wanted.instance_uuid
    to = ask(there, 1, sleepy=True, instance_uuid=uuid)
    assert isinstance(fleet_setup.begin(db, to), Admitted)
    assert gpu_setup.bound(db) == {"GPU-a-1": uuid, "GPU-b-1": uuid}
    assert [fleet_setup.row(db, node)["sleepy_memory_mb"] for node in (here, there)] == [1, 1]
    fleet_setup.assert_exact(db)

    ends: dict[str, Callable[[], Any]] = {
        "settle": lambda: fleet_setup.arrive(db, uuid, to),
        "abort": lambda: fleet_setup.abort(db, uuid, "no"),
        "release": lambda: fleet_setup.delete(db, uuid),
    }
    assert ends[end]()
    assert gpu_setup.bound(db) == ({held: uuid} if held else {})
    fleet_setup.assert_exact(db)


def test_move_that_was_decided_for_other_gpus_is_refused(db: Database) -> None:
    _, there, wanted = moving(db)

    outcome = fleet_setup.begin(db, ask(there, 2, sleepy=True, instance_uuid=wanted.instance_uuid))

    assert isinstance(outcome, Refused)
    assert outcome.ineligible == "charge_changed"
    fleet_setup.assert_exact(db)


def test_move_to_node_that_holds_instance_is_refused(db: Database) -> None:
    node_id = gpu_setup.node(db, gpus=[card("GPU-a"), card("GPU-b")])
    wanted = ask(node_id)
    admitted(db, wanted)

    outcome = fleet_setup.begin(db, ask(node_id, instance_uuid=wanted.instance_uuid))

    assert isinstance(outcome, Refused)
    assert outcome.ineligible == "already_there"
    assert gpu_setup.bound(db) == {"GPU-a": wanted.instance_uuid}
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("backwards", [False, True])
def test_redirect_releases_source_gpus_and_binds_new_ones(db: Database, *, backwards: bool) -> None:
    pair = [gpu_setup.node(db, gpus=[card("GPU-a")]), gpu_setup.node(db, gpu_count=1)]
    here, there = reversed(pair) if backwards else pair
    wanted = ask(here)
    admitted(db, wanted)

    admitted(db, ask(there, instance_uuid=wanted.instance_uuid, source=here))

    assert len(gpu_setup.bound(db)) == int(backwards)
    assert gpu_setup.pool(db, pair[1]) == (0 if backwards else 1, 1)
    fleet_setup.assert_exact(db)


def test_redirect_to_node_without_free_gpu_changes_nothing(db: Database) -> None:
    here, there = gpu_setup.node(db, gpus=[card("GPU-a")]), gpu_setup.node(db, gpu_count=1)
    admitted(db, ask(there))
    wanted = ask(here)
    admitted(db, wanted)

    assert isinstance(fleet_setup.admit(db, ask(there, instance_uuid=wanted.instance_uuid, source=here)), Refused)
    assert gpu_setup.bound(db) == {"GPU-a": wanted.instance_uuid}
    fleet_setup.assert_exact(db)


def test_growth_in_place_keeps_gpus_and_counts_sleepy_memory(db: Database) -> None:
    node_id = gpu_setup.node(db, gpus=[card("GPU-a"), card("GPU-b")])
    wanted = ask(node_id, sleepy=True, memory_mb=8)
    admitted(db, wanted)

    for memory_mb in (32, 4):
        assert isinstance(
            fleet_setup.grow(db, fleet_setup.ask(node_id, memory_mb=memory_mb, instance_uuid=wanted.instance_uuid)),
            Admitted,
        )
        assert fleet_setup.row(db, node_id)["sleepy_memory_mb"] == memory_mb
        assert gpu_setup.bound(db) == {"GPU-a": wanted.instance_uuid}
        assert list(verify(db).differences) == []


# --- refreshed by uuid -------------------------------------------------------------------------------------------


def republish(db: Database, name: str, **more: Any) -> None:
    fleet_setup.publish(db, name, cpus=1000, **more)


def test_unprobed_sample_keeps_inventory_and_empty_sample_clears_it(db: Database) -> None:
    node_id = gpu_setup.node(db, "n", gpus=[card("GPU-a")])
    republish(db, "n")
    assert gpu_setup.states(db, node_id) == {"GPU-a": False}
    republish(db, "n", mig_instances=[])
    assert gpu_setup.states(db, node_id) == {"GPU-a": False}
    republish(db, "n", gpus=[])
    assert gpu_setup.states(db, node_id) == {"GPU-a": True}
    assert isinstance(fleet_setup.admit(db, ask(node_id)), Refused)


def test_lost_gpu_is_flagged_missing_once_and_restored_on_return(db: Database) -> None:
    both = [card("GPU-a"), card("GPU-b")]
    node_id = gpu_setup.node(db, "n", gpus=both)
    wanted = ask(node_id)
    admitted(db, wanted)

    for _ in range(2):
        republish(db, "n", gpus=both[1:])
    assert gpu_setup.states(db, node_id) == {"GPU-a": True, "GPU-b": False}
    assert gpu_setup.bound(db) == {"GPU-a": wanted.instance_uuid}
    gone = fleet_setup.events_of(db, "instance bound to a gpu that is gone")
    assert [(event["object_type"], event["object_id"]) for event in gone] == [
        ("instance", wanted.instance_uuid),
        ("node", "n"),
    ]
    assert admitted(db, ask(node_id)).gpu_uuids == ("GPU-b",)
    fleet_setup.assert_exact(db)

    republish(db, "n", gpus=both)
    assert gpu_setup.states(db, node_id)["GPU-a"] is False
    assert gpu_setup.bound(db)["GPU-a"] == wanted.instance_uuid
    assert len(fleet_setup.events_of(db, "gpu of an instance is back")) == 2
    assert isinstance(fleet_setup.admit(db, ask(node_id)), Refused)


def test_released_missing_gpu_is_not_free(db: Database) -> None:
    node_id = gpu_setup.node(db, "n", gpus=[card("GPU-a")])
    wanted = ask(node_id)
    admitted(db, wanted)
    republish(db, "n", gpus=[])
    fleet_setup.delete(db, wanted.instance_uuid)

    assert gpu_setup.bound(db) == {}
    assert isinstance(fleet_setup.admit(db, ask(node_id)), Refused)
    fleet_setup.assert_exact(db)


def test_duplicate_uuid_in_sample_is_stored_once_and_reported(db: Database) -> None:
    node_id = gpu_setup.node(db, "n", gpus=[])
    for _ in range(2):
        republish(db, "n", gpus=[card("GPU-a"), card("GPU-a", "other"), card(" "), card("GPU-b")])

    assert gpu_setup.states(db, node_id) == {"GPU-a": False, "GPU-b": False}
    view = node_registry.get(db, "n")
    assert view is not None
    assert "'GPU-a' appears twice" in view.failed["gpus"]
    assert [one.reported.model for one in view.gpus.units] == [gpu_setup.A100, gpu_setup.A100]
    assert len(fleet_setup.events_of(db, "gpus not taken in")) == 1
    with pytest.raises(InvalidRequest, match="GPU-a"):
        republish(db, "n", gpus=[card("GPU-a"), card("GPU-a")], strict_gpus=True)


def test_uuid_of_another_node_is_skipped_and_rest_of_sample_kept(db: Database) -> None:
    gpu_setup.node(db, "a", gpus=[card("GPU-a")])
    node_id = gpu_setup.node(db, "b", gpus=[card("GPU-a"), card("GPU-b")])

    assert gpu_setup.states(db, node_id) == {"GPU-b": False}
    (event,) = fleet_setup.events_of(db, "gpus not taken in")
    assert (event["object_id"], json.loads(event["payload"])["reason"]) == (
        "b",
        "'GPU-a' belongs to node 'a'; 'b' reports it too",
    )
    assert fleet_setup.row(db, node_id)["limit_cpus"] == 1000
    with pytest.raises(Conflict, match=r"'GPU-a' belongs to node 'a'; 'b' reports it too"):
        republish(db, "b", gpus=[card("GPU-a")], strict_gpus=True)
    assert gpu_setup.states(db, node_id) == {"GPU-b": False}


def test_missing_unbound_card_can_move_to_another_node(db: Database) -> None:
    here = gpu_setup.node(db, "a", gpus=[card("GPU-a"), card("GPU-held")])
    holder = ask(here)
    admitted(db, holder)
    bound_uuid = next(iter(gpu_setup.bound(db)))
    republish(db, "a", gpus=[])
    there = gpu_setup.node(db, "b", gpus=[card("GPU-a"), card("GPU-held")])

    assert gpu_setup.states(db, there) == {uuid: False for uuid in ("GPU-a", "GPU-held") if uuid != bound_uuid}
    assert set(gpu_setup.states(db, here)) == {bound_uuid}


def test_lower_count_keeps_used_gpus_and_offers_none(db: Database) -> None:
    node_id = gpu_setup.node(db, "n", gpu_count=4)
    wanted = ask(node_id, 3)
    admitted(db, wanted)

    node_registry.update(db, "n", {"gpu_count": 2}, by=FLEET)

    assert gpu_setup.pool(db, node_id) == (3, 2)
    assert isinstance(fleet_setup.admit(db, ask(node_id)), Refused)
    found = verify(db)
    assert [(item.node, item.dimension, item.used, item.limit) for item in found.over_limit] == [("n", "gpus", 3, 2)]
    assert found.differences == ()
    fleet_setup.delete(db, wanted.instance_uuid)
    admitted(db, ask(node_id, 2))


def test_counted_gpus_are_bound_when_node_lists_its_cards(db: Database) -> None:
    node_id = gpu_setup.node(db, "n", gpu_count=2, gpu_kind="a100", mig_profiles={"1g.10gb": 2})
    whole, cut = ask(node_id, 1, "a100"), ask(node_id, 1, "a100", "1g.10gb")
    admitted(db, whole)
    admitted(db, cut)

    parent = card("GPU-p", mig_mode=True)
    republish(
        db, "n", gpus=[parent, card("GPU-a"), card("GPU-b")], mig_instances=[slice_of(parent, "MIG-a", kind="a100")]
    )

    assert gpu_setup.bound(db) == {"GPU-a": whole.instance_uuid, "MIG-a": cut.instance_uuid}
    assert (gpu_setup.pool(db, node_id), gpu_setup.pool(db, node_id, "1g.10gb")) == ((0, 2), (0, 2))
    assert isinstance(fleet_setup.admit(db, ask(node_id, 1, "", "1g.10gb")), Refused)
    fleet_setup.assert_exact(db)
    fleet_setup.delete(db, whole.instance_uuid)
    assert gpu_setup.bound(db) == {"MIG-a": cut.instance_uuid}
    fleet_setup.assert_exact(db)


# --- hypervisors without GPUs, removal -----------------------------------------------------------------------------


@pytest.mark.parametrize("backend", ["", "firecracker"])
def test_gpus_need_supporting_backend(db: Database, backend: str) -> None:
    for declared in ({"gpu_count": 2}, {"mig_profiles": {"1g.10gb": 1}}):
        with pytest.raises(InvalidRequest, match=r"GPUs"):
            fleet_setup.register(db, "n", backend=backend, **declared)
    assert node_registry.get(db, "n") is None
    node_id = gpu_setup.node(db, "m", gpus=[card("GPU-a")], backend=backend)
    assert gpu_setup.states(db, node_id) == {}
    with pytest.raises(InvalidRequest, match=r"GPUs"):
        republish(db, "m", gpus=[card("GPU-a")], strict_gpus=True)
    gpu_setup.node(db, "q", gpu_count=1)
    with pytest.raises(InvalidRequest, match=r"GPUs"):
        node_registry.update(db, "q", {"backend": backend}, by=FLEET)


def test_removed_node_frees_its_gpus_for_other_nodes(db: Database) -> None:
    node_id = gpu_setup.node(db, "a", gpus=[card("GPU-a")], gpu_count=1)
    samples.remove_node(db, "a", by=FLEET)

    assert gpu_setup.states(db, node_id) == {}
    there = gpu_setup.node(db, "b", gpus=[card("GPU-a")])
    assert gpu_setup.states(db, there) == {"GPU-a": False}


# --- reconciliation ------------------------------------------------------------------------------------------------


def a_pass(db: Database) -> list[tuple[str, int, int]]:
    lease = leases.acquire(db, "reconciler", "test", 600) or leases.LeaderLease("reconciler", "test", 1)
    return [(item.figure, item.old, item.new) for item in reconcile(db, lease, fleet_setup.PLAIN).corrections]


def test_gpu_drift_is_detected_and_corrected(db: Database) -> None:
    node_id = gpu_setup.node(db, gpus=[card("GPU-a"), card("GPU-b"), card("GPU-c")], mig_profiles={"1g.10gb": 4})
    first, second, counted = ask(node_id), ask(node_id), ask(node_id, 1, "", "1g.10gb")
    for wanted in (first, second, counted):
        admitted(db, wanted)
    fleet_setup.execute(db, "UPDATE node_gpus SET bound_to = 'nobody' WHERE uuid = 'GPU-a'")
    fleet_setup.execute(db, "UPDATE node_gpus SET bound_to = :i WHERE uuid = 'GPU-c'", i=second.instance_uuid)
    fleet_setup.execute(db, "UPDATE node_resources SET used = 3 WHERE name = :name", name="gpus:1g.10gb")

    wrong = {
        f"gpus bound to {first.instance_uuid}": (0, 1),
        f"gpus bound to {second.instance_uuid}": (2, 1),
        "gpus bound to nobody": (1, 0),
        "gpus_used 1g.10gb": (3, 1),
    }
    assert {item.figure: (item.stored, item.recomputed) for item in verify(db).differences} == wrong
    assert {figure: (old, new) for figure, old, new in a_pass(db)} == wrong

    fleet_setup.assert_exact(db)
    assert len(fleet_setup.events_of(db, "gpus of an instance corrected")) == 3
    assert sorted(gpu_setup.bound(db).values()) == sorted([first.instance_uuid, second.instance_uuid])
    assert a_pass(db) == []


def test_uncorrectable_drift_remains_and_is_reported_once(db: Database) -> None:
    node_id = gpu_setup.node(db, gpus=[card("GPU-a")])
    wanted = ask(node_id)
    admitted(db, wanted)
    fleet_setup.execute(db, "DELETE FROM node_gpus WHERE uuid = 'GPU-a'")

    assert [a_pass(db) for _ in range(2)] == [[], []]
    assert len(fleet_setup.events_of(db, "gpus of an instance cannot be bound")) == 1
    assert [item.figure for item in verify(db).differences] == [f"gpus bound to {wanted.instance_uuid}"]


def test_sleeping_memory_is_counted_and_corrected(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=8)
    sleepy = fleet_setup.ask(node_id, memory_mb=64, sleepy=True)
    fleet_setup.admitted(db, sleepy)
    fleet_setup.admitted(db, fleet_setup.ask(node_id, memory_mb=8))
    assert fleet_setup.row(db, node_id)["sleepy_memory_mb"] == 64

    fleet_setup.execute(db, "UPDATE scheduler_node_capacity SET sleepy_memory_mb = 5")
    assert a_pass(db) == [("sleepy_memory_mb", 5, 64)]
    fleet_setup.delete(db, sleepy.instance_uuid)
    assert fleet_setup.row(db, node_id)["sleepy_memory_mb"] == 0
    fleet_setup.assert_exact(db)


def units(*names: str) -> list[ReportedUnit]:
    return [card(name) for name in names]


def test_ground_truth_keeps_gpus_and_sleep_flag_of_charge(db: Database) -> None:
    here, there = gpu_setup.node(db, gpus=units("GPU-a")), gpu_setup.node(db, gpus=units("GPU-b"))
    wanted = ask(here, sleepy=True, memory_mb=16)
    admitted(db, wanted)

    seen = Growth(instance_uuid=wanted.instance_uuid, namespace=wanted.namespace, node_id=there, amounts=wanted.amounts)
    assert observed_domains.record(db, seen, Plan())

    assert gpu_setup.bound(db) == {"GPU-b": wanted.instance_uuid}
    assert fleet_setup.row(db, there)["sleepy_memory_mb"] == 16
    fleet_setup.assert_exact(db)


def test_ground_truth_binds_cards_that_domain_has(db: Database) -> None:
    here, there = gpu_setup.node(db, gpus=units("GPU-a")), gpu_setup.node(db, gpus=units("GPU-b", "GPU-c"))
    wanted = ask(here)
    admitted(db, wanted)

    seen = Growth(
        instance_uuid=wanted.instance_uuid,
        namespace=wanted.namespace,
        node_id=there,
        amounts=wanted.amounts,
        gpu_uuids=("GPU-c",),
    )
    assert observed_domains.record(db, seen, Plan())

    assert gpu_setup.bound(db) == {"GPU-c": wanted.instance_uuid}
    fleet_setup.assert_exact(db)


def test_ground_truth_charges_only_present_gpus_and_reports_it(db: Database) -> None:
    here, there = gpu_setup.node(db, gpus=units("GPU-a", "GPU-b")), gpu_setup.node(db, gpus=units("GPU-c"))
    wanted = ask(here, 2)
    admitted(db, wanted)

    seen = Growth(instance_uuid=wanted.instance_uuid, namespace=wanted.namespace, node_id=there, amounts=wanted.amounts)
    assert observed_domains.record(db, seen, Plan())

    assert gpu_setup.bound(db) == {}
    (event,) = fleet_setup.events_of(db, "gpus of an instance are not known where its domain is")
    assert event["level"] == "error"
    fleet_setup.assert_exact(db)
