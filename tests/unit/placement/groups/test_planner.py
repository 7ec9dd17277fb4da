"""The plan of a group, against a search through all orders of all nodes."""

import random
from functools import cache

import pytest

from fleet.model.instances.instance_group import GroupRequest
from fleet.model.request import PlacementRequest
from fleet.placement.cluster_view import ClusterView
from fleet.placement.explain.rehearsal import Scenario
from fleet.placement.groups.planner import LATE, Group, plan_group
from fleet.placement.groups.shared_room import SharedRoom
from tests.documents import a_document, a_node, a_request
from tests.support.scale.sizes import sized

EMPTY = {"used_cpus": 0, "cpu_total_instance_vcpus": 0, "used_disk_gb": 0, "used_instances": 0}
NO_TWIN = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}}


def planned(nodes, count, apart="", *, seed=0, config=None, is_late=lambda: False, **fields):
    request = GroupRequest.model_validate({"instance": a_request(**fields), "count": count, "apart": apart})
    frame = ClusterView.from_json(a_document(*nodes, config=config)).frame
    scenario = Scenario(request=PlacementRequest.of(request.member(), "tenant"), frame=frame, seed=seed)
    return plan_group(Group(scenario=scenario, uuids=request.names, apart=request.apart_rule, is_late=is_late))


def random_hosts(chance):
    return [
        {
            "cpus": chance.randint(1, 7),
            "disk_gb": chance.choice((10, 10, 20, 35, 60)),
            "slots": chance.choice((1, 9, 9)),
            "storage": chance.choice(("", "nfs-a", "nfs-a", "nfs-b")),
            "rack": chance.choice(("a", "a", "b", "b", "c", "d", None)),
        }
        for _ in range(chance.randint(2, 6))
    ]


def node_of(number, host, *, in_pool):
    disk = {"limit_disk_gb": host["disk_gb"], "storage": host["storage"]}
    if in_pool:
        shared = host["storage"] and f"pool/bulk@{host['storage']}"
        disk = {"resources": [{"name": "pool/bulk", "total": host["disk_gb"], "shared": shared}]}
    labels = {"rack": host["rack"]} if host["rack"] else {}
    return a_node(
        name=f"n{number}", labels=labels, limit_cpus=host["cpus"], limit_instances=host["slots"], **EMPTY, **disk
    )


def takes_one_more(hosts, placed, at, apart):
    """A member has 2 vCPUs and 10 GiB."""
    host = hosts[at]
    here = placed.count(at) + 1
    on_storage = [hosts[other]["storage"] for other in placed].count(host["storage"]) + 1 if host["storage"] else here
    if apart == "node" and at in placed:
        return False
    if apart == "rack" and host["rack"] in {None, *(hosts[other]["rack"] for other in placed)}:
        return False
    return 2 * here <= host["cpus"] and here <= host["slots"] and 10 * on_storage <= host["disk_gb"]


def most_members(hosts, apart):
    @cache
    def most(placed):
        nodes = (at for at in range(len(hosts)) if takes_one_more(hosts, placed, at, apart))
        return max((most(tuple(sorted((*placed, at)))) for at in nodes), default=len(placed))

    return most(())


def disagreements(apart, rounds, *, in_pool):
    for seed in range(rounds):
        chance = random.Random(seed)
        hosts = random_hosts(chance)
        nodes = [node_of(number, host, in_pool=in_pool) for number, host in enumerate(hosts)]
        config = {
            "PLACEMENT_STRATEGY": chance.choice(("load-aware", "binpack", "spread")),
            "AFFINITY_MATCHING": chance.choice(("enforced", "preferred")),
        }
        most = most_members(hosts, apart)
        for count in {max(1, most), most + 1}:
            plan = planned(nodes, count, apart, seed=seed, config=config, cpus=2, pool="bulk" if in_pool else "default")
            placed = [member.at for member in plan.members]
            assert all(takes_one_more(hosts, placed[:nth], at, apart) for nth, at in enumerate(placed)), seed
            assert (plan.obstacle is None) == (len(placed) == count)
            if len(placed) != most or not plan.is_exact:
                yield seed


@pytest.mark.parametrize("in_pool", [False, True])
@pytest.mark.parametrize("apart", ["", "node", "rack"])
def test_brute_force_agrees_on_how_many_fit(apart, in_pool):
    assert list(disagreements(apart, sized(30, soak=500), in_pool=in_pool)) == []


@pytest.mark.parametrize("apart", ["", "rack"])
def test_brute_force_finds_more_than_the_strategy_alone(apart, monkeypatch):
    monkeypatch.setattr(SharedRoom, "order", lambda *_: [])
    assert next(disagreements(apart, 60, in_pool=False), None) is not None


def test_other_rules_hold_among_the_members_and_the_plan_admits_doubt():
    plan = planned([a_node(), a_node(name="n2")], 3, tags={"role": "db"}, placement_rules=[NO_TWIN])

    assert sorted(member.at for member in plan.members) == [0, 1]
    assert not plan.is_exact


def test_later_member_does_not_break_the_alternative_of_an_earlier_one():
    on_ssd = {"resource": "metal_server", "operator": "has", "tags": {"disk": "ssd"}}
    rules = [{"any_of": [NO_TWIN | {"within": "rack"}, on_ssd]}]
    nodes = [a_node(labels={"rack": "a"}), a_node(name="n2", labels={"rack": "a", "disk": "ssd"})]

    for seed in range(10):
        plan = planned(nodes, 2, seed=seed, tags={"role": "db"}, placement_rules=rules)
        assert [member.at for member in plan.members] in ([0], [1, 1])


def test_members_share_a_ranking_in_a_large_fleet():
    plan = planned([a_node(name=f"n{number}") for number in range(100)], 10)

    assert len({member.decision for member in plan.members}) == 1
    assert len({member.at for member in plan.members}) == 10


@pytest.mark.parametrize("matching", ["enforced", "preferred"])
def test_shared_ranking_takes_each_rack_once(matching):
    nodes = [a_node(name=f"n{number}", labels={"rack": str(number % 7)}) for number in range(100)]

    plan = planned(nodes, 8, "rack", config={"AFFINITY_MATCHING": matching})

    assert sorted(member.at % 7 for member in plan.members) == list(range(7))
    assert len({member.decision for member in plan.members}) < 7


def test_search_ends_when_it_is_late():
    looks = iter(range(100))
    plan = planned([a_node()], 20, is_late=lambda: next(looks) > 5)

    assert (plan.obstacle, plan.is_exact) == (LATE, False)
