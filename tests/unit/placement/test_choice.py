"""A node under pressure is chosen only if no other fits: in decisions, in the walk and in plans."""

from dataclasses import replace

import numpy as np
import pytest

from fleet.model.capacity.admission import Busy, Refused, Stage
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.request import PlacementRequest
from fleet.placement.choice import as_tried
from fleet.placement.cluster_view import ClusterView
from fleet.placement.explain.affinity_answer import affinity_facts, affinity_sentences
from fleet.placement.formats import document, record
from fleet.placement.moves.cpu_demand import Reading
from fleet.placement.moves.loss import foresee
from fleet.placement.moves.rebalance import plan_rebalance
from fleet.placement.pipeline import decide
from fleet.placement.stage import own_strategies
from fleet.placement.walk import NO_NODES, Try, Walk
from tests.documents import a_document, a_node, a_request
from tests.support.placement.move_planning import World, request_for
from tests.support.placement.surviving import destinations_of
from tests.unit.placement.decisions import request_of

PRESSED = {"under_cpu_pressure": True}
LIKES_WEB = {"affinity": {"prefer_with_tag": ["role=web"]}}
NEEDS_WEB = {"affinity": {"require_with_tag": ["role=web"]}}
BESIDE_WEB = {"placement_rules": [{"resource": "virtual_machine", "operator": "has", "tags": {"role": "web"}}]}
PREFERRED = {"AFFINITY_MATCHING": "preferred"}
FULL = {"used_cpus": 42}
SHED = {"queue_waiting": 21}


def decision_of(body, webs, config=None, others=(), **nodes):
    """`webs` names the node of each instance with `role=web`. The nodes whose names begin with `hot` are pressed."""
    records = [a_node(name=name, under_cpu_pressure=name.startswith("hot"), **nodes[name]) for name in nodes]
    instances = [{"uuid": f"w{at}", "node": node, "tags": {"role": "web"}} for at, node in enumerate(webs)]
    view = ClusterView(document.read_document(a_document(*records, config=config, instances=[*instances, *others])))
    return decide(request_of(**body), view, 1)


def first(*arguments, **nodes):
    return as_tried(decision_of(*arguments, **nodes)).ranked[0]


@pytest.mark.parametrize("body", [LIKES_WEB, BESIDE_WEB, LIKES_WEB | BESIDE_WEB])
def test_a_preference_yields_to_pressure(body):
    assert first(body, ["hot"], PREFERRED, hot={}, calm={}) == "calm"


@pytest.mark.parametrize(("body", "calm"), [(LIKES_WEB, FULL), (BESIDE_WEB, FULL), (BESIDE_WEB, SHED)])
def test_a_preference_chooses_among_pressed_nodes_if_no_calm_one_fits(body, calm):
    decision = decision_of(body, ["hot"], PREFERRED, hot={}, hot2={}, calm=calm)
    assert (decision.ranked, decision.overridden) == (("hot",), ())


@pytest.mark.parametrize("body", [LIKES_WEB, BESIDE_WEB])
def test_a_preference_chooses_among_the_calm_nodes(body):
    decision = decision_of(body, ["hot", "hot", "liked"], PREFERRED, hot={}, liked={}, other={})
    assert as_tried(decision).ranked == ("liked", "hot")


@pytest.mark.parametrize(("body", "expected"), [(LIKES_WEB, "liked"), (BESIDE_WEB, "other")])
def test_a_busy_favourite_is_treated_as_if_the_pressed_node_were_absent(body, expected):
    assert first(body, ["liked"], PREFERRED, liked=SHED, other={}) == expected
    assert first(body, ["hot", "liked"], PREFERRED, hot={}, liked=SHED, other={}) == expected


@pytest.mark.parametrize("body", [NEEDS_WEB, BESIDE_WEB, {"placement": {"node": "hot"}}])
def test_a_hard_constraint_does_not_yield(body):
    assert decision_of(body, ["hot"], hot={}, calm={}).ranked == ("hot",)


def test_an_evacuation_breaks_no_rule_of_another_instance_to_avoid_pressure():
    apart = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "web"}}
    shy = {"uuid": "shy", "node": "calm", "placement_rules": [apart]}
    body = {"reason": "evacuate", "instance": "w0", "tags": {"role": "web"}}
    assert decision_of(body, ["old"], None, [shy], old={}, hot={}, calm={}).ranked == ("hot",)


def test_a_resize_in_place_keeps_its_preferred_rules():
    body = {"reason": "resize", "instance": "w0", **BESIDE_WEB}
    decision = decision_of(body, ["hot", "hot"], PREFERRED, hot={}, calm={})
    assert (decision.ranked, decision.overridden) == (("hot",), ())


def test_the_answer_says_that_affinity_yielded():
    decision = decision_of(LIKES_WEB, ["hot"], hot={}, calm={}, other={})
    facts = affinity_facts(decision, "calm", expected="hot")
    assert next(affinity_sentences(facts)) == (
        "Affinity yielded to pressure: only nodes under pressure had the highest score, 1."
    )


def tries(answer, *, calm=(0,), late=False):
    """Return what a walk does with these calm nodes and the pressed node 9. `answer` makes the outcome of a try."""
    walk = Walk(late=lambda: late, draw=lambda count, *_: [0.0] * count)
    ranking = (np.array(calm), NO_NODES, np.array([9]))
    walk.rank(*ranking)
    done = []
    for step in walk.steps():
        if isinstance(step, Try):
            done.append(f"wait {step.index}" if step.wait else step.index)
            walk.tried(step.index, answer(step.index))
        else:
            done.append("refresh")
            walk.rank(*ranking)
    return done


def full(index):
    return Refused(node_id=index, failing_stage=Stage.NODE)


def test_a_locked_node_is_no_reason_to_try_a_pressed_one():
    assert tries(Busy) == [0, "refresh", 0, "refresh", 0, "wait 0"]


def test_after_the_deadline_a_pressed_node_is_tried_only_if_all_others_have_refused():
    assert tries(full, calm=(0, 1), late=True) == [0]
    assert tries(full, late=True) == [0, "wait 9"]


def test_a_fresh_view_comes_before_a_pressed_node():
    assert tries(full) == [0, "refresh", 0, 9]


def test_the_last_round_waits_for_a_locked_pressed_node():
    assert tries(lambda index: Busy(index) if index == 9 else full(index))[-3:] == [0, 9, "wait 9"]


def test_restarts_that_must_follow_their_plan_avoid_a_pressed_node_while_all_fit():
    def destinations(calm_cpus):
        world = World()
        world.add_node(8, 8192, backend="libvirt")
        world.add_node(4, 4096, backend="libvirt", metrics=PRESSED)
        world.add_node(calm_cpus, 8192, backend="libvirt")
        for _ in range(2):
            world.add("n0", request_for(2, 2048, tags={"role": "web"}, **NEEDS_WEB))
        return [restart.destination for restart in foresee(destinations_of(world), ["n0"])]

    assert destinations(calm_cpus=8) == ["n2", "n2"]
    assert destinations(calm_cpus=2) == ["n1", "n1"]


@pytest.mark.parametrize(
    ("matching", "body", "moves"),
    [("enforced", BESIDE_WEB, 1), ("preferred", NEEDS_WEB, 1), ("preferred", BESIDE_WEB, 0)],
)
def test_only_a_hard_constraint_is_repaired_on_a_pressed_node(matching, body, moves):
    world = World(config=replace(ClusterConfig(), affinity_matching=matching))
    world.add(world.add_node(8, 8192), request_for(1, 64, **body))
    world.add(world.add_node(8, 8192), request_for(1, 64, tags={"role": "web"}), movable=False)
    readings = {"n1": Reading(pressure=["cpu"])}
    assert len(plan_rebalance(world.layout(), min_gain_percent=20, max_moves=9, readings=readings).moves) == moves


@pytest.mark.parametrize("strategy", own_strategies())
def test_pressed_node_follows_one_over_its_load_target_also_in_a_replay(strategy: str) -> None:
    pressed = a_node(name="pressed")
    pressed["metrics"]["under_cpu_pressure"] = True
    live = ClusterView(document.read_document(a_document(pressed, a_node(name="loaded", cpu_load_1=500))))
    stored = record.decode(record.encode_base(live))
    exported = ClusterView(document.read_document(document.write_document(live.frame)))

    for view in (live, stored, exported):
        decision = decide(PlacementRequest(**a_request(strategy=strategy)), view, 1)
        assert as_tried(decision).ranked == ("loaded", "pressed")
