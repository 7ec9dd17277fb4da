"""Planners, refusals and remedies with data disks in local, shared and offline pools."""

import random

import pytest

from fleet.placement.cluster_view import ClusterView
from fleet.placement.explain.counterfactuals import remedies
from fleet.placement.formats.record import decode, encode_base
from fleet.placement.moves.loss import foresee
from fleet.placement.moves.make_room import nodes_to_hold, plan_room, possible_targets
from fleet.placement.moves.rebalance import plan_rebalance
from fleet.placement.pipeline import decide
from tests.support.placement.move_planning import World, disks, pools, random_disks, random_pools, request_for
from tests.support.placement.surviving import destinations_of
from tests.support.scale.sizes import sized

LOCAL = ""


def guest(**sizes_gb):
    return request_for(4, 4096, disk_gb=10, data_disks=disks(**sizes_gb))


def world_with(*bulk, guests=0):
    """All nodes share `default`. Each guest is on the first, and has 10 GiB in `bulk`."""
    world = World()
    for pool in bulk:
        world.add_node(32, 65_536, disk_gb=100, storage="root", **pools(bulk=pool) if pool else {})
    for _ in range(guests):
        world.add("n0", guest(bulk=10))
    return world


def advice(world, request):
    return [remedy.advice for remedy in remedies(request, ClusterView(world.frame()), 0)]


def test_refusal_tells_missing_offline_and_full_apart_also_when_it_is_read_back():
    view = ClusterView(world_with(None, (0, "nfs"), (8, LOCAL)).frame())

    for seen in (view, decode(encode_base(view)), ClusterView.from_json(view.to_json())):
        refusal = decide(guest(bulk=10), seen, 0)
        assert refusal.transient  # the offline pool may be large enough
        assert refusal.summary == (
            "0 of 3 nodes fit: 3 resources (not enough disk in pool bulk, pool bulk is missing on 1, pool bulk is "
            "offline on 1); asked: 10 GiB of disk in pool bulk; the most free on one node is 8 (n2); "
            "pool bulk is offline on n1 (it is not mounted)"
        )


def test_remedies_for_a_pool():
    assert advice(world_with((0, "nfs"), (8, LOCAL)), guest(bulk=10, default=5)) == [
        "Bring pool bulk online on n0; `fleet node check` there says what is wrong.",
        "Ask for 8 GiB for the disk bulk instead of 10.",
        "Put the disk bulk into pool default instead of bulk.",
        (
            "Register a node with room for at least 4 vCPUs, 4096 MiB of memory, 15 GiB of disk, "
            "with 10 GiB of disk in pool bulk."
        ),
    ]


def test_remedies_count_the_data_disks_beside_the_root_disk():
    assert advice(world_with((200, LOCAL)), guest(default=94))[:3] == [
        "Ask for 90 GiB for the disk default instead of 94.",
        "Ask for 6 GiB of disk instead of 10.",
        "Put the disk default into pool bulk instead of default.",
    ]


def test_resize_is_offered_the_largest_root_disk():
    world = world_with(None)
    uuid = world.add("n0", guest(default=70))
    resize = request_for(4, 4096, disk_gb=40, data_disks=disks(default=70), reason="resize", instance=uuid)

    assert advice(world, resize)[0] == "Ask for 30 GiB of disk instead of 40."


@pytest.mark.parametrize(
    ("bulk", "destinations", "lost"),
    [
        ([(30, "nfs"), (99, LOCAL), (0, "nfs"), (30, "nfs")], ["n3"] * 3, []),
        ([(30, "nfs"), (99, LOCAL), (0, "nfs")], [None] * 3, []),
        ([(30, "nfs"), (99, "other")], ["n1"] * 3, ["bulk"]),
    ],
    ids=["a full pool takes its own disks", "a disk that survives is not given up", "no other node has the storage"],
)
def test_restart_needs_all_disks(bulk, destinations, lost):
    restarts = foresee(destinations_of(world_with(*bulk, guests=3)), ["n0"])

    assert [restart.destination for restart in restarts] == destinations
    assert restarts[0].lost_disks == lost


def test_guest_without_data_disks_needs_no_pool_of_its_node():
    world = world_with((30, "nfs"), None)
    world.add_node(1, 64, storage="root", **pools(bulk=(30, "nfs")))
    world.add("n0", guest())

    assert foresee(destinations_of(world), ["n0"])[0].destination == "n1"


def test_plans_count_a_shared_pool_once():
    world = world_with((80, LOCAL), *[(25, "nfs")] * 4, guests=8)
    other = world.add_node(32, 65_536, **pools(bulk=(80, LOCAL)))
    for _ in range(8):
        world.add(other, guest(bulk=10).model_copy(update={"disk_gb": 0}))
    world.add("n1", request_for(1, 64, data_disks=disks(bulk=10)), movable=False)

    assert sum(bool(restart.destination) for restart in foresee(destinations_of(world), ["n0"])) == 1
    assert len(plan_rebalance(world.layout(), min_gain_percent=0, max_moves=10_000).moves) == 1


def test_rebalance_prefers_the_equal_node_that_copies_less():
    layout = world_with((99, "nfs"), (99, LOCAL), (99, "nfs"), guests=2).layout()

    assert [move.destination for move in plan_rebalance(layout, min_gain_percent=0, max_moves=9).moves] == ["n2"]


def test_room_in_a_shared_pool_is_made_from_any_of_its_nodes():
    world = world_with((35, "nfs"), (35, "nfs"), (20, LOCAL), guests=3)
    pinned = request_for(1, 64, data_disks=disks(bulk=25), placement={"node": "n1"})

    plan = plan_room(world.layout(), pinned)

    assert [(move.source, move.destination) for move in plan.moves] == [("n0", "n2")] * 2
    assert plan.is_proven
    assert nodes_to_hold(pinned, world.frame(), plan.moves).tolist() == [0, 1]
    assert not len(possible_targets(guest(bulk=26), world.frame()))


@pytest.mark.parametrize("seed", range(sized(6, soak=300)))
def test_pipeline_admits_each_planned_move(seed):
    draw = random.Random(seed)
    world = World()
    for _ in range(6):
        world.add_node(32, 65_536, **pools(**random_pools(draw)))
    for _ in range(12):
        request = request_for(4, 4096, data_disks=random_disks(draw))
        if nodes := world.fitting(request):
            world.add(min(nodes), request)
    layout = world.layout()

    for move in plan_rebalance(layout, min_gain_percent=0, max_moves=10_000).moves:
        assert move.destination in world.destinations(move.instance)
        world = world.after(move.instance, move.destination)

    assert layout.frame.supplies.shared == world.frame().supplies.shared
