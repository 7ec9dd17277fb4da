"""How recent requests become a mix."""

import itertools
import random

import pytest

from fleet.model.hardware.gpu_inventory import owned_units
from fleet.placement.cluster_view import ClusterView
from fleet.placement.mix import SHAPES_MAX, Shape
from fleet.placement.recent_requests import (
    AGE_MAX_US,
    KINDS_CHECKED_MAX,
    REQUESTS_MAX,
    RecentRequest,
    RecentRequests,
)
from tests.documents import a_document, a_node

CARDS = [{"uuid": f"GPU-{at}", "model": "NVIDIA A100-SXM4-40GB"} for at in range(8)]
PLAIN = ClusterView.from_json(a_document(a_node())).frame
WITH_GPUS = ClusterView.from_json(a_document(a_node(gpus=CARDS), a_node(name="n2", gpu_count=1, gpu_kind="t4"))).frame
SMALL = Shape(1, 1024, 10)
LARGE = Shape(32, 32768, 10)
T4 = Shape(2, 2048, 10)._replace(gpus=1, gpu_kind="t4")
_numbers = itertools.count()


def asked(shapes, namespace="a"):
    return [
        RecentRequest(instance=str(next(_numbers)), namespace=namespace, at_us=PLAIN.now_us, shape=shape)
        for shape in shapes
    ]


def mix_of(requests, frame=PLAIN):
    return dict(RecentRequests().update(requests, frame))


def test_few_shapes_stay_exact_and_are_weighted_by_frequency() -> None:
    mix = mix_of(asked([SMALL] * 3 + [LARGE]))

    assert mix == {SMALL: 3 * mix[LARGE], LARGE: mix[LARGE]}


def test_rare_large_shape_survives_among_many_sizes() -> None:
    mix = mix_of(asked([*(Shape(2, 2000 + more, 10) for more in range(1000)), LARGE]))

    assert LARGE in mix
    assert len(mix) <= SHAPES_MAX


def test_models_of_fleet_count_before_any_request() -> None:
    assert [str(shape) for shape in mix_of([], WITH_GPUS)] == ["GPUs NVIDIA A100-SXM4-40GB", "GPUs t4"]


def test_request_that_is_decided_again_counts_once() -> None:
    recent = RecentRequests()
    (waiting,) = asked([LARGE])
    recent.update([waiting, waiting], PLAIN)

    mix = dict(recent.update([waiting, *asked([SMALL])], PLAIN))

    assert mix[LARGE] == mix[SMALL]


@pytest.mark.parametrize(
    "impossible",
    [
        SMALL._replace(cpus=43),
        SMALL._replace(memory_mb=62_000),  # within the overcommitted limit, but more than the machine has
        SMALL._replace(disk_gb=2**40),
        SMALL._replace(gpus=9),
        SMALL._replace(gpus=1, gpu_kind="h100"),
        SMALL._replace(gpus=1, gpu_profile="1g.10gb"),
    ],
    ids=str,
)
def test_impossible_requests_change_nothing(impossible) -> None:
    honest = asked([SMALL, T4])

    assert mix_of(honest + asked([impossible] * 1000), WITH_GPUS) == mix_of(honest, WITH_GPUS)


def test_invented_kinds_cost_bounded_work(monkeypatch) -> None:
    counted = set()

    def counting(inventory, request):
        counted.add(request.kind)
        return owned_units(inventory, request)

    monkeypatch.setattr("fleet.placement.gpus.owned_units", counting)
    flood = asked([SMALL._replace(gpus=1, gpu_kind=f"kind-{number}") for number in range(1000)], "flood")

    assert T4 in mix_of(flood + asked([T4]), WITH_GPUS)
    assert len(counted) == KINDS_CHECKED_MAX + 1


def test_flood_of_possible_requests_leaves_other_tenants_their_shapes() -> None:
    draws = random.Random(1)
    model = CARDS[0]["model"]
    flood = [
        LARGE._replace(cpus=draws.randint(20, 40), gpus=draws.randint(1, 8), gpu_kind=model[: draws.randint(8, 21)])
        for _ in range(2 * REQUESTS_MAX)
    ]

    mix = mix_of(asked([SMALL] * 99 + [T4]) + asked(flood, "flood"), WITH_GPUS)

    assert len(mix) <= SHAPES_MAX
    assert {SMALL, T4, Shape(gpus=1, gpu_kind="t4")} <= set(mix)


def test_namespace_weighs_root_of_its_requests() -> None:
    mix = mix_of(asked([SMALL] * 100) + asked([LARGE] * 1600, "flood"))

    assert mix[LARGE] / mix[SMALL] == pytest.approx(4, rel=0.01)


def test_old_requests_are_forgotten() -> None:
    recent = RecentRequests()
    recent.update(asked([LARGE]), PLAIN)
    assert LARGE not in dict(recent.update(asked([SMALL] * 4000, "b") + asked([SMALL] * 4000, "c"), PLAIN))
    assert recent.update([], PLAIN.at(PLAIN.now_us + AGE_MAX_US + 1)) == ()
