"""The model of a back-test: lifetimes, GPUs, shared disks and what nodes measure."""

from collections import Counter
from dataclasses import replace
from decimal import Decimal

import pytest

from fleet.model.capacity.resources import Amounts
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.hardware.gpu_inventory import GpuDevice, GpuInventory, MigInstance
from fleet.model.nodes.node import NodeRecord
from fleet.model.request import PlacementRequest
from fleet.placement.fleet_columns import FleetColumns
from fleet.simulation.backtest.history import History, PastRequest, as_modelled, join_attempts, lend_lifetimes
from fleet.simulation.backtest.measurements import DAEMON_METRIC, fit
from fleet.simulation.backtest.model_fleet import ModelFleet
from fleet.simulation.backtest.rerun import Rerunner
from fleet.simulation.scenario import SECOND_US, NodeSpec
from tests.support.placement.cell_offers import cell, supplies_of

START_US = 1_800_000_000 * SECOND_US
CONFIG = ClusterConfig(ram_overcommit_ratio=Decimal(3))
SPEC = NodeSpec("n1", cpus=64, memory_mb=1000, disk_gb=100)


def node(name="n1", given_mb=0, resident_mb=0, **fields) -> NodeRecord:
    metrics = SPEC.metrics(Amounts(memory_mb=given_mb), 0.0, resident_mb)
    return NodeRecord(name, backend="simulated", metrics=metrics, **fields)


def past(second, lifetime=None, refusal="", name="", **fields) -> PastRequest:
    return PastRequest(
        at_us=START_US + second * SECOND_US,
        request=PlacementRequest(**{"cpus": 1, "memory_mb": 1, **fields}),
        name=name,
        ends_at_us=lifetime and START_US + (second + lifetime) * SECOND_US,
        refusal=refusal,
    )


def placed(nodes, requests, samples=()) -> list[bool]:
    measurements = fit(FleetColumns.of([sample], CONFIG, 0, ()) for sample in samples)
    history = History(starts_at_us=START_US, ends_at_us=requests[-1].at_us, residents=(), requests=requests)
    rerun = Rerunner(history, ModelFleet(nodes, CONFIG, measurements, START_US), 0).run(lambda: None)
    return [not refusal for refusal in rerun.refusals]


def test_refused_request_gets_the_lifetime_of_the_most_similar_admitted_one() -> None:
    admitted = [past(0, 10, namespace="a"), past(0, 20, namespace="b", cpus=2), past(0, namespace="b", cpus=3)]
    refused = [past(0, refusal="full", namespace=name, cpus=cpus) for name, cpus in (("a", 9), ("b", 2), ("b", 3))]

    completed = lend_lifetimes([*admitted, *refused], 0)

    assert [request.ends_at_us for request in completed] == [request.ends_at_us for request in admitted] * 2
    assert lend_lifetimes(refused, 0) == refused


def test_lifetime_comes_from_about_the_same_time() -> None:
    requests = [*(past(second, 5) for second in range(50)), *(past(second, 9) for second in range(50, 54))]

    lent = lend_lifetimes([*requests, *[past(60, refusal="full")] * 10], 0)[-10:]

    assert {request.ends_at_us - request.at_us for request in lent} == {9 * SECOND_US}


def test_attempts_with_one_gpu_kind_after_another_are_one_request() -> None:
    attempts = [past(0, refusal="full", name="a", gpus=1, gpu_kind="T4"), past(1, 5, name="a", gpus=1, gpu_kind="A100")]

    (joined,) = join_attempts(attempts, Counter())

    assert (joined.refusal, joined.ends_at_us) == ("", attempts[1].ends_at_us)
    assert placed([node(gpu=GpuInventory(count=1, kind="A100"))], [joined]) == [True]


@pytest.mark.parametrize(
    ("inventory", "profile"),
    [
        (GpuInventory(count=1, used=1), ""),
        (GpuInventory(devices=(GpuDevice("card", bound_to="today"),)), ""),
        (GpuInventory(profiles={"1g.10gb": 1}, profiles_used={"1g.10gb": 1}), "1g.10gb"),
        (GpuInventory(instances=(MigInstance("slice", "1g.10gb", bound_to="today"),)), "1g.10gb"),
    ],
)
def test_gpu_starts_free_and_returns_with_a_delete(inventory, profile) -> None:
    requests = [past(second, 10, gpus=1, gpu_profile=profile) for second in (0, 5, 11)]

    assert placed([node(gpu=inventory)], requests) == [True, False, True]


def test_nodes_that_the_real_placement_ruled_out_are_open_again() -> None:
    real = past(0, destinations=["n1"])

    assert placed([node("added")], [replace(real, request=as_modelled(real.request, {"n1"}))]) == [True]


def test_nodes_on_one_storage_share_its_disk() -> None:
    requests = [past(0, 10, disk_gb=60), past(1, disk_gb=60), past(200, disk_gb=60)]

    assert placed([node("n1"), node("n2")], requests) == [True, True, True]
    assert placed([node("n1", storage="nfs"), node("n2", storage="nfs")], requests) == [True, False, True]


@pytest.mark.parametrize(("resident_mb", "admitted"), [(900, 2), (300, 6)])
def test_overcommit_reaches_as_far_as_the_real_guests_left_memory_free(resident_mb, admitted) -> None:
    """The host itself uses 100 MiB. The ledger admits 3000 MiB."""
    samples = [node(resident_mb=100, sample_at_us=0), node(given_mb=800, resident_mb=resident_mb, sample_at_us=1)]
    requests = [past(120 * number, memory_mb=400) for number in range(10)]

    assert sum(placed([node()], requests, samples)) == admitted


def test_deleted_guest_counts_until_its_node_publishes_again() -> None:
    requests = [past(1, 100, memory_mb=900), past(110, memory_mb=900)]
    external = node(sample_at_us=START_US)
    with_daemon = replace(external, metrics={**external.metrics, DAEMON_METRIC: False})

    assert placed([external], requests, [external]) == [True, False]
    assert placed([with_daemon], requests, [with_daemon]) == [True, True]


def test_sample_during_a_slow_delete_lacks_the_guest() -> None:
    """The node publishes at 60 s and 120 s. The first instance is charged until 71 s."""
    nodes = [node(sample_at_us=START_US)]
    first = past(1, 70, memory_mb=900)
    second = past(80, memory_mb=900)

    assert placed(nodes, [first, second], nodes) == [True, False]
    assert placed(nodes, [replace(first, deleting_us=20 * SECOND_US), second], nodes) == [True, True]


@pytest.mark.parametrize("wanted", ["A100", "T4"])
def test_keep_room_learns_its_mix_from_the_window(wanted) -> None:
    nodes = [node(kind.lower(), gpu=GpuInventory(count=1, kind=kind)) for kind in ("A100", "T4")]
    lessons = [past(100 * number, 10, gpus=1, gpu_kind=wanted) for number in range(5)]
    requests = [past(600, gpus=1, strategy="keep-room"), past(700, gpus=1, gpu_kind=wanted)]

    assert placed(nodes, [*lessons, *requests])[-2:] == [True, True]


def test_locked_memory_lowers_the_limit_while_its_guest_lives() -> None:
    host = node(supplies=supplies_of(cell(0, 1)))
    history = History(starts_at_us=START_US, ends_at_us=START_US, residents=(), requests=())
    limits = []
    for seconds in (5, 20):
        fleet = ModelFleet([host], CONFIG, fit([]), START_US)
        ends_at_us = START_US + seconds * SECOND_US
        requests = [past(0, 10, dedicated=True, memory_mb=400)]
        Rerunner(replace(history, requests=requests, ends_at_us=ends_at_us), fleet, 0).run(lambda: None)
        limits.append(fleet.frame(ends_at_us).limits[1, 0])

    assert limits == [2200, 3000]
