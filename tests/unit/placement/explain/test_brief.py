"""The sentences of a brief refusal."""

import pytest

from fleet.placement.explain.brief import brief_of
from fleet.placement.pipeline import decide
from fleet.services.scheduling import redaction
from tests.documents import a_node
from tests.unit.placement.decisions import request_of, view_of

NODES = (a_node(used_cpus=41), a_node(name="n2", used_cpus=39), a_node(name="n3", scheduling="cordoned"))


def brief(*nodes, **request):
    return brief_of(decide(request_of(**request), view_of(*nodes), 0))


def test_it_counts_the_causes_and_names_the_closest_open_node():
    assert brief(*NODES, cpus=4) == (
        "None of the 3 nodes can take it: 2 are short of vCPUs and 1 is cordoned.",
        "The closest is n2, which lacks 1 vCPU (3 vCPUs free).",
    )


@pytest.mark.parametrize(
    ("node", "expected"),
    [
        ("n1", ("The requested node is short of vCPUs.", "Node n1 lacks 3 vCPUs (1 vCPU free).")),
        ("n3", ("The requested node cannot take it: an operator cordoned the node.", None)),
    ],
)
def test_a_pin_leaves_the_other_nodes_out(node, expected):
    assert brief(*NODES, cpus=4, placement={"node": node}) == expected


def test_a_maximum_for_one_instance_counts_like_a_lack_of_vcpus():
    nodes = (a_node(used_cpus=41, cpu_max_per_instance=255), a_node(name="n2", cpu_max_per_instance=32))

    assert brief(*nodes, cpus=50).closest.startswith("The closest is n2, which allows one instance at most 32 vCPUs.")


def test_an_overfull_node_lacks_more_than_the_request():
    assert brief(a_node(used_cpus=44), cpus=4).closest == "Node n1 lacks 6 vCPUs (it is 2 vCPUs short already)."


def test_a_full_pool_has_its_free_figure():
    with_pool = a_node(resources=[{"name": "pool/bulk", "total": 100, "used": 70}])

    assert brief(with_pool, a_node(name="n2"), data_disks=[{"name": "data", "size_gb": 50, "pool": "bulk"}]) == (
        "None of the 2 nodes can take it: 1 lacks pool bulk and 1 is short of disk in pool bulk.",
        "The closest is n1, which lacks 20 GiB of disk in pool bulk (30 GiB free).",
    )


@pytest.mark.parametrize("view", [redaction.problem, redaction.decision])
def test_hidden_nodes_stay_hidden(view):
    whole = brief(*NODES, cpus=4)

    assert view({"brief": whole._asdict(), "summary": ""})["brief"] == {"cause": whole.cause, "closest": None}
