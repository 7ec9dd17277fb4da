"""The indexed judgement of a change agrees with checking every constraint of every instance, before and after."""

import random
from dataclasses import replace

import pytest

from fleet.model.scheduling.neighbour_rules import Break, NeighbourRules
from fleet.placement.cluster_view import ClusterView
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.neighbourhood import Neighbourhood
from fleet.placement.rules import RuleScope, holding
from tests.documents import a_document, a_node

LABELS = [{"rack": "a", "row": "x"}, {"rack": "a", "row": "y"}, {"rack": "b", "row": "y"}, {"rack": "b"}, {}]
NODES = [f"n{at}" for at in range(len(LABELS))]
FLEETS = 60


@pytest.fixture(scope="module")
def frame():
    nodes = [a_node(name=name, labels=labels) for name, labels in zip(NODES, LABELS, strict=True)]
    return ClusterView.from_json({**a_document(), "nodes": nodes}).frame


def some_tags(draw, least=0):
    return {key: draw.choice("12") for key in draw.sample(["role", "app"], draw.randint(least, 2))}


def a_rule(draw, depth=0):
    if depth < 2 and draw.random() < 0.4:
        return {draw.choice(["any_of", "any_of", "all_of"]): [a_rule(draw, depth + 1) for _ in range(2)]}
    operator = draw.choice(["has", "has_not", "has_not"])
    if draw.random() < 0.1:
        return {"resource": "metal_server", "operator": operator, "tags": {"rack": "a"}}
    within = draw.choice([None, "rack", "row"])
    return {"resource": "virtual_machine", "operator": operator, "tags": some_tags(draw, 1), "within": within}


def an_instance(draw, uuid):
    affinity = {draw.choice(["require_with_tag", "require_without_tag"]): [draw.choice(["role", "app=1"])]}
    form = {"placement_rules": [a_rule(draw)], "affinity": draw.choice([None, affinity])}
    return InstanceRecord(
        uuid=uuid,
        namespace=draw.choice(["shop", "shop", "shop", "other"]),
        node=draw.choice(NODES),
        tags=some_tags(draw),
        rules=NeighbourRules.parse(form),
    )


def failing(frame, instances, except_uuid):
    frame = frame.with_instances(InstanceIndex(instances))
    return {
        (watcher.uuid, clause.name)
        for watcher in instances
        if watcher.rules and watcher.uuid != except_uuid
        for clause in watcher.rules.clauses
        if not holding(clause, RuleScope(frame, watcher.namespace, watcher.uuid))[frame.nodes.index[watcher.node]]
    }


def test_breaks_of_moves_departures_and_new_tags_equal_those_of_a_full_check(frame):
    causes = set()
    for seed in range(FLEETS):
        draw = random.Random(seed)
        instances = {uuid: an_instance(draw, uuid) for uuid in "abcdefg"}
        neighbourhood = Neighbourhood(frame.nodes, instances.values())
        for uuid in "abc":
            others = [other for other in instances.values() if other.uuid != uuid]
            before = failing(frame, list(instances.values()), uuid)
            without = failing(frame, others, uuid)
            closed = list(neighbourhood.closed_to(instances[uuid]))
            retagged = replace(instances[uuid], tags=some_tags(draw))
            for after in [retagged, *(replace(instances[uuid], node=node) for node in (None, *NODES))]:
                broken = failing(frame, [*others, after], uuid) - before
                expected = sorted(Break(*clause, by_arrival=clause not in without) for clause in broken)
                assert neighbourhood.newly_broken(after) == expected, seed
                causes |= {found.by_arrival for found in expected}
                if after is not retagged and after.node:
                    at = frame.nodes.index[after.node]
                    arrivals = [found for found in expected if found.by_arrival]
                    assert sorted(found for found, nodes in closed if nodes[at]) == arrivals, seed
            instances[uuid] = replace(retagged, node=draw.choice(NODES))
            neighbourhood.put(instances[uuid])
    assert causes == {True, False}


def test_moving_watcher_is_protected_on_both_nodes_but_misses_nobody_on_the_one_it_leaves(frame):
    rules = NeighbourRules.parse({"affinity": {"require_with_tag": ["cache"], "require_without_tag": ["noisy"]}})
    watcher = InstanceRecord(uuid="db", node="n0", incoming_node="n1", rules=rules)
    cache = InstanceRecord(uuid="cache", node="n0", tags={"cache": ""})
    neighbourhood = Neighbourhood(frame.nodes, [watcher, cache])

    closed = [
        nodes.nonzero()[0].tolist() for _, nodes in neighbourhood.closed_to(InstanceRecord("x", tags={"noisy": ""}))
    ]

    assert closed == [[0], [1]]
    assert neighbourhood.newly_broken(replace(cache, node="n1")) == []
