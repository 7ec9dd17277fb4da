"""A node hangs in the middle of an operation, and is only blocked. `bulk` stands for Ceph, and `default` is on NFS."""

import pytest

from fleet.agent.fencing.block_watch import BlockWatch
from fleet.agent.fencing.unblocking import Unblocker
from fleet.agent.node.questions import answer_question
from fleet.ledger.records import instances
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState
from fleet.model.fencing.fence_devices import CEPH, FenceDevice
from fleet.services.fencing.fence import Fencer
from fleet.services.recovery import blocker
from tests.overlap import choices
from tests.overlap.daemons import Node
from tests.overlap.fencer import DUE_SECONDS
from tests.overlap.pools import BULK
from tests.overlap.runs import simulated_world, take
from tests.overlap.settling import settle_and_check
from tests.support.rigs.block_setup import StandInBlocklist


@pytest.fixture
def world(monkeypatch):
    measure = Node._measure

    def with_address(node, name):
        sample = measure(node, name)
        for pool in sample.metrics.get("storage_pools", {}).values():
            pool["client_addresses"] = [f"192.0.2.{node.node_id}"]
        return sample

    monkeypatch.setattr(Node, "_measure", with_address)
    monkeypatch.setattr(blocker, "unblockable_pools", lambda _ctx: {})  # the reconciler has a key
    with simulated_world() as world:
        do(world, "node n1 4 nfs; pool n1 ceph; create_in_pool rbd; run n1 rbd.create; create nfs; run n1 nfs.create")
        do(world, "node n2 4 nfs; pool n2 ceph")
        cluster_config.store(world.db, "AUTO_EVACUATE", "true", by=FLEET)
        yield world


def do(world, lines):
    for line in lines.split(";"):
        take(world, line)


@pytest.mark.matrix
@pytest.mark.parametrize("until", ["1", "effect"])
@pytest.mark.parametrize(
    "command",
    ["snapshot rbd", "add_disk rbd data bulk", "power rbd reboot", "snapshot nfs", "migrate nfs", "delete nfs"],
)
def test_only_the_guest_in_ceph_moves(world, command, until, tmp_path, monkeypatch):
    node = world.nodes["n1"]
    ceph = StandInBlocklist()
    lead = world.reconciler.leadership.acquire
    take(world, command)
    for job in choices.jobs(world):
        take(world, f"run {job} {until}")
    node.kill_worker()
    node.is_frozen = True
    world.wait(DUE_SECONDS)
    world.reconciler.mark_missing()

    fencer = Fencer(ctx=world.ctx, devices={"n1": FenceDevice(CEPH, {})}, steady_seconds=lambda _: DUE_SECONDS)
    fencer.fence_missing(lead())
    do(world, "lead")
    blocker.advance(world.ctx, ceph, lead())
    BlockWatch(node.host, {BULK}, lambda _pool: bool(ceph.entries), str(tmp_path)).step()
    do(world, "wait 5; lead; run n2 rbd.evacuate; lead")

    staying = instances.get(world.db, world.uuids["nfs"])
    assert world.nodes["n2"].host.guests[world.uuids["rbd"]].state is DomainState.RUNNING
    assert (staying.node, staying.state) == ("n1", "deleting" if command == "delete nfs" else "running")
    assert not world.running_tasks()

    node.is_frozen = False
    node.start_worker()
    node.sample()
    with monkeypatch.context() as patched:
        unblocker = Unblocker(node.worker)
        patched.setattr(
            node, "answer", lambda question: answer_question(lambda _: node.host, "n1", question, unblocker=unblocker)
        )
        blocker.advance(world.ctx, ceph, lead())
    assert not ceph.entries
    assert settle_and_check(world)["rbd"] == "running on n2"
