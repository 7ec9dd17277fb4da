"""The ranking of `keep-room` for a given mix."""

from fractions import Fraction

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fleet.model.errors import InvalidRequest
from fleet.model.request import parse_placement_request
from fleet.placement.cluster_view import ClusterView
from fleet.placement.mix import SHAPES_MAX, WEIGHT_MAX
from fleet.placement.pipeline import decide
from tests.documents import a_document, a_node, a_request
from tests.unit.placement.scripted_walk import follow


def with_free(name, cpus, *models, **more):
    cards = [{"uuid": f"{name}-{at}", "model": model} for at, model in enumerate(models)]
    return a_node(name=name, limit_cpus=cpus + 2, gpus=cards, **more)


def decision_on(nodes, mix, **request):
    view = ClusterView.from_json({**a_document(*nodes), "mix": mix})
    return decide(parse_placement_request(a_request(strategy="keep-room", **request)), view, 0)


def test_empty_mix_gives_tightest_fit() -> None:
    decision = decision_on([with_free("a", 11), with_free("b", 8), with_free("c", 8, "T4")], [])

    assert list(decision.ranked) == ["b", "a", "c"]
    assert decision.summary.endswith("keep-room: no recent requests, leaves 7 vCPUs and 54880 MiB")


def test_last_place_of_large_shape_is_kept() -> None:
    decision = decision_on([with_free("a", 11), with_free("b", 8)], [{"cpus": 8, "memory_mb": 1024}])

    assert decision.weights == {"a": 0.0, "b": 1.0}
    assert list(decision.ranked) == ["a", "b"]
    assert "no loss of room" in decision.summary
    assert decision.ordered_by(1)["takes"] == [{"shape": "8x1024x0", "places": 1, "of": 2}]


def test_request_for_any_gpu_spares_scarce_kind_and_says_so() -> None:
    nodes = [with_free("a", 8, "T4"), with_free("b", 30, *["G2"] * 4), with_free("c", 30, *["G2"] * 5)]
    mix = [{"gpus": 1, "gpu_kind": "t4"}, {"gpus": 1, "gpu_kind": "g2", "weight": 5}]

    decision = decision_on(nodes, mix, gpus=1)

    assert list(decision.ranked) == ["b", "c", "a"]
    assert "keep-room: takes 1 of 9 places for GPUs g2 (the same loss on 2 nodes), leaves 29 vCPUs" in decision.summary
    assert "takes 1 of 1 places for GPUs t4, leaves" in decision_on(nodes[:1], mix, gpus=1).summary


def test_card_of_other_model_on_same_node_is_not_lost() -> None:
    nodes = [with_free("a", 8, "T4", "G2")]
    mix = [{"gpus": 1, "gpu_kind": "t4"}]

    assert decision_on(nodes, mix, gpus=1, gpu_kind="g2").ordered_by(0)["takes"] == []
    assert decision_on(nodes, mix, gpus=1, gpu_kind="T4").ordered_by(0)["takes"] != []


def test_slices_compete_only_with_their_own_profile() -> None:
    nodes = [with_free("a", 8, mig_profiles={"1g.10gb": 3, "3g.40gb": 1})]
    mix = [{"gpus": 1, "gpu_profile": "1g.10gb"}, {"gpus": 1, "gpu_profile": "3g.40gb"}]

    takes = decision_on(nodes, mix, gpus=2, gpu_profile="1g.10gb").ordered_by(0)["takes"]

    assert takes == [{"shape": "GPUs 1g.10gb", "places": 2, "of": 3}]


@pytest.mark.parametrize("closed", [{"scheduling": "cordoned"}, {"state": "missing"}, {"sample_age_seconds": 9999}])
def test_places_on_unschedulable_nodes_do_not_count(closed) -> None:
    decision = decision_on([with_free("a", 8), with_free("b", 40, **closed)], [{"cpus": 8}])

    assert decision.ordered_by(0)["takes"][0]["of"] == 1


@settings(max_examples=40, deadline=None)
@given(
    free=st.lists(st.integers(3, 3000), min_size=2, max_size=6),
    shapes=st.lists(st.tuples(st.integers(1, 64), st.integers(1, WEIGHT_MAX)), min_size=1, max_size=SHAPES_MAX),
)
def test_losses_match_formula_in_exact_fractions(free, shapes) -> None:
    nodes = [with_free(f"n{at}", cpus) for at, cpus in enumerate(free)]

    decision = decision_on(nodes, [{"cpus": cpus, "weight": weight} for cpus, weight in shapes], cpus=3)

    losses = [
        sum(
            Fraction(weight * (cpus // size - (cpus - 3) // size), (sum(other // size for other in free) + 1) ** 2)
            for size, weight in shapes
        )
        for cpus in free
    ]
    # Prices are rounded to 45 bits of the highest one.
    highest = max(Fraction(weight, (sum(other // size for other in free) + 1) ** 2) for size, weight in shapes)
    ranked = [losses[at] for at in decision.ranked_indices]
    assert all(loss <= later + highest / 2**36 for at, loss in enumerate(ranked) for later in ranked[at:])


@pytest.mark.parametrize("mix", [[{"cpus": -1}], [{"weight": 0}], [{"ram": 1}], [{"cpus": 1}] * (SHAPES_MAX + 1)])
def test_invalid_mix_in_document_is_named(mix) -> None:
    with pytest.raises(InvalidRequest, match="mix"):
        decision_on([a_node()], mix)


def test_walk_stays_within_window_after_locked_row() -> None:
    def second_try(window):
        walk = follow(lambda step: "A" if step.index else "B", (range(100), ()), draw=0.999, window=window)
        return walk.steps[-1].index

    assert second_try(None) == 99
    assert second_try(8) == 8
