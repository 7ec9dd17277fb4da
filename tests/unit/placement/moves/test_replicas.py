import pytest

from fleet.placement.moves.replicas import would_wait
from tests.support.placement.move_planning import World, request_for
from tests.support.placement.surviving import destinations_of


def guest(role, *avoided, cpus=1, needs=(), **scope):
    links = [("has_not", other) for other in avoided] + [("has", other) for other in needs]
    rules = [
        {"resource": "virtual_machine", "operator": operator, "tags": {"role": other}, **scope}
        for operator, other in links
    ]
    return request_for(cpus, 64, tags={"role": role}, placement_rules=rules)


def first_waits(nodes, not_running=()):
    world = World()
    for number, requests in enumerate(nodes):
        node = world.add_node(4, 4096, labels={"rack": f"r{number % 2}"})
        for request in requests:
            world.add(node, request)
    destinations = destinations_of(world)
    return would_wait(destinations, destinations.guests_by_node.guests["n0"][0], not_running)


DB = guest("db", "db")
WAITING = {
    "a replica on each node": [[DB], [DB], [DB]],
    "a sibling has no rule": [[DB], [guest("db")]],
    "they avoid each other": [[guest("primary", "standby")], [guest("standby", "primary")]],
    "the sibling's node is full too": [[DB], [DB, guest("web", cpus=3)]],
    "its mate would come along": [[guest("db", "db", needs=["proxy"]), guest("proxy")], [DB]],
}
NOT_WAITING = {
    "it merely avoids others": [[guest("db", "web")], [guest("web")]],
    "a node is free": [[DB], [DB], []],
    "a node only lacks room": [[DB], [DB], [guest("web", cpus=4)]],
    "strangers close all nodes anyway": [[guest("db", "db", "web")], [DB, guest("web")]],
    "its own rack has another node": [[guest("db", "db", within="rack")], [DB], [], []],
}


@pytest.mark.parametrize("case", WAITING | NOT_WAITING)
def test_only_a_guest_whose_siblings_hold_all_its_destinations_waits(case):
    assert first_waits((WAITING | NOT_WAITING)[case]) == (case in WAITING)


def test_sibling_that_does_not_run_is_no_reason_to_wait():
    assert not first_waits([[DB], [DB], [DB]], not_running={"i2"})
