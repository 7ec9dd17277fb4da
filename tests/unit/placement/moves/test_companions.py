"""Which instances leave a node together."""

import pytest

from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.request import InstanceRequest
from fleet.placement.moves.companions import find_companions


def has(role, **more):
    return {"resource": "virtual_machine", "operator": "has", "tags": {"role": role}, **more}


def companions_of(bodies, matching="enforced"):
    """Each instance has the tag `role`, with its name as the value."""
    requests = {
        name: InstanceRequest.model_validate({"cpus": 1, "memory_mb": 1, "tags": {"role": name}, **body})
        for name, body in bodies.items()
    }
    return ["".join(members) for members in find_companions(requests, ClusterConfig(affinity_matching=matching))]


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ({"affinity": {"require_with_tag": ["role=b"]}}, ["ab"]),
        ({"metadata": {"affinity": {"require_with_tag": ["role"]}}}, ["ab"]),
        ({"placement_rules": [has("b")]}, ["ab"]),
        ({"placement_rules": [{"any_of": [has("x"), has("b", within="rack")]}]}, ["ab"]),
        ({"placement_rules": [has("b")], "namespace": "other"}, ["a", "b"]),
        ({"placement_rules": [has("a")]}, ["a", "b"]),
        ({"placement_rules": [has("b", operator="has_not"), has("b", resource="metal_server")]}, ["a", "b"]),
        ({"affinity": {"prefer_with_tag": ["role=b"], "require_without_tag": ["role=b"]}}, ["a", "b"]),
    ],
)
def test_only_a_required_neighbour_is_a_link(body, expected):
    assert companions_of({"a": body, "b": {}}) == expected


def test_preferred_rules_are_no_link_but_required_tags_are():
    bodies = {"a": {"placement_rules": [has("b")]}, "b": {}, "c": {"affinity": {"require_with_tag": ["role=b"]}}}
    assert companions_of(bodies, "preferred") == ["a", "bc"]


def test_chains_join_in_both_directions_and_keep_their_order():
    bodies = {
        "a": {},
        "x": {},
        "b": {"placement_rules": [has("c")]},
        "c": {},
        "d": {"placement_rules": [has("a"), has("c")]},
    }
    assert companions_of(bodies) == ["abcd", "x"]
