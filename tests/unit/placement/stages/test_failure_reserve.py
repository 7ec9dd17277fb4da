"""The failure reserve as a stage: its formula and the remedies for its refusals."""

import itertools

import pytest

from fleet.placement.explain.counterfactuals import remedies
from fleet.placement.pipeline import decide
from tests.documents import a_node
from tests.unit.placement.decisions import request_of, view_of

ON = {"SURVIVE": "node"}


def node(name, limit, used, **more):
    return a_node(name=name, limit_cpus=limit, used_cpus=used, cpu_total_instance_vcpus=0, **more)


def test_request_fits_exactly_if_every_node_could_then_be_replaced():
    for sizes in itertools.product([(2, 0), (4, 3), (9, 1), (None, 2)], repeat=3):
        view = view_of(*(node(f"n{at}", *size) for at, size in enumerate(sizes)), config=ON)
        for cpus in (1, 2, 3):
            used = [used + cpus * (at == 0) for at, (_, used) in enumerate(sizes)]
            free = [(limit or 999) - amount for (limit, _), amount in zip(sizes, used, strict=True)]
            survives = free[0] >= 0 and all(used[at] <= sum(free) - free[at] for at in range(3))

            assert decide(request_of(cpus=cpus, placement={"node": "n0"}), view, 1).refused is not survives


@pytest.mark.parametrize(
    ("nodes", "transient", "starts"),
    [
        (
            [node("a", 10, 4), node("b", 10, 4), node("c", 10, 0, scheduling="cordoned")],
            True,
            [
                "Ask for 2 vCPUs",
                "Uncordon c",
                "Set SURVIVE to none",
                "Wait until instances that hold 2 vCPUs",
                "Register a node",
            ],
        ),
        ([node("a", 10, 5)], False, ["Set SURVIVE to none", "Register a node with room for at least 9 vCPUs"]),
        ([node("a", 2, 0)], False, ["Register two nodes"]),
    ],
)
def test_refusal_says_what_would_make_it_fit(nodes, transient, starts):
    request, view = request_of(cpus=4), view_of(*nodes, config=ON)

    found = [remedy.text for remedy in remedies(request, view, 1)]

    assert decide(request, view, 1).transient is transient
    assert len(found) == len(starts), found
    assert all(map(str.startswith, found, starts)), found
