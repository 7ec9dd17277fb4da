"""Destinations for companions. Each member leaves the node `old`, and takes one of a node's slots."""

from collections import Counter

import pytest

from fleet.model.capacity.resources import Amounts
from fleet.placement.explain.what_if import with_figures
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.moves.companion_plan import DEAD_ENDS_MAX, Member, Stuck, plan_companions
from tests.documents import a_node
from tests.unit.placement.decisions import request_of, view_of

TOGETHER = {"tags": ["app"], "affinity": {"require_with_tag": ["app"]}}


def plan(slots, bodies, fields=None, others=()):
    nodes = [a_node(name=name, **(fields or {}).get(name, {})) for name in ("old", *slots)]
    frame = view_of(*nodes).frame
    for name, count in slots.items():
        frame = with_figures(frame, frame.nodes.index[name], limit_instances=count, used_instances=0)
    requests = {
        uuid: request_of(reason="migrate", instance=uuid, namespace="ns", cpus=1, memory_mb=64, disk_gb=0, **body)
        for uuid, body in bodies.items()
    }
    own = [
        InstanceRecord(uuid, "ns", node="old", tags=request.tags, amounts=Amounts(1, 64, 0, 1))
        for uuid, request in requests.items()
    ]
    neighbours = InstanceIndex([*own, *others])
    return plan_companions(frame, [Member(uuid, request, neighbours) for uuid, request in requests.items()], [], seed=1)


def test_the_one_node_with_room_for_all_is_found_among_many():
    slots = {f"n{number}": 2 for number in range(4 * DEAD_ENDS_MAX)} | {"large": 3}
    assert set(plan(slots, dict.fromkeys("abc", TOGETHER)).values()) == {"large"}


@pytest.mark.parametrize("kinds", [("", ""), ("a100", "")])
def test_the_one_node_with_gpus_for_all_is_found_among_many(kinds):
    slots = {f"n{number}": 2 for number in range(4 * DEAD_ENDS_MAX)}
    bodies = {uuid: {**TOGETHER, "gpus": 1, "gpu_kind": kind} for uuid, kind in zip("ab", kinds, strict=True)}
    for large in ("n7", "n77", "n107"):
        cards = {name: {"gpu_count": 2 if name == large else 1, "gpu_kind": "a100"} for name in slots}
        assert plan(slots, bodies, cards) == {"a": large, "b": large}


def test_a_split_leaves_no_member_alone():
    places = plan({"n1": 3, "n2": 3}, dict.fromkeys("abcd", TOGETHER))
    assert Counter(places.values()) == {"n1": 2, "n2": 2}
    assert isinstance(plan({"n1": 2, "n2": 2}, dict.fromkeys("abc", TOGETHER)), Stuck)


def test_the_label_of_one_member_decides_for_all():
    slots = {f"n{number}": 2 for number in range(4 * DEAD_ENDS_MAX)}
    bodies = {"a": {"tags": ["app"]}, "b": {**TOGETHER, "placement": {"labels": {"disk": "nvme"}}}}
    assert plan(slots, bodies, {"n77": {"labels": {"disk": "nvme"}}}) == {"a": "n77", "b": "n77"}


def test_staying_together_outweighs_a_preference():
    bodies = {"a": {"tags": ["app"], "affinity": {"prefer_with_tag": ["cache"]}}, "b": TOGETHER}
    cache = InstanceRecord("cache", "ns", node="n1", tags={"cache": ""})
    assert plan({"n1": 2, "n2": 2}, bodies, others=[cache]) == {"a": "n1", "b": "n1"}
    assert plan({"n1": 1, "n2": 2}, bodies, others=[cache]) == {"a": "n2", "b": "n2"}


def test_companions_are_split_over_calm_nodes_before_they_take_a_pressed_one():
    rule = {"resource": "virtual_machine", "operator": "has", "tags": {"app": "a"}, "within": "rack"}
    bodies = {uuid: {"tags": {"app": "a"}, "placement_rules": [rule]} for uuid in "ab"}
    fields = {name: {"labels": {"rack": "r1"}} for name in ("n1", "n2", "hot")}
    fields["hot"]["under_cpu_pressure"] = True
    assert set(plan({"n1": 1, "n2": 1, "hot": 2}, bodies, fields).values()) == {"n1", "n2"}
    assert set(plan({"n1": 0, "n2": 0, "hot": 2}, bodies, fields).values()) == {"hot"}
