"""The reconciler's automatic fencing, with the hosts' power switches in place of the agents."""

from contextlib import suppress
from unittest.mock import patch

from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.control_plane.leases import LeaseLost
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState
from fleet.model.fencing.fence_devices import FenceDevice
from fleet.model.fencing.fencing import Power
from fleet.services.fencing import fence_agent, fence_levels
from fleet.services.fencing.fence import Fencer
from tests.overlap.violation import Violation

DUE_SECONDS = 421  # without a sample
LEASE_SECONDS = 16


def fencing_turn(world, trouble):
    """`failing`: the agent reports success, but the power stays on. `deposed`: the lease ends while the agent runs."""

    def power_off(device, _watch):
        node = world.nodes[device.agent]
        _check_no_loss(world, node)
        if trouble != "failing":
            node.kill_worker()
            node.host.power_off()
        if trouble == "deposed":
            world.wait(LEASE_SECONDS)

    def read_power(device, _watch):
        return Power.ON if world.nodes[device.agent].host.is_on else Power.OFF

    cluster_config.store(world.db, "AUTO_EVACUATE", "true", by=FLEET)
    world.wait(DUE_SECONDS)
    world.reconciler.mark_missing()
    lease = world.reconciler.leadership.acquire()
    devices = {name: FenceDevice(name, {}) for name in world.nodes}
    fencer = Fencer(ctx=world.ctx, devices=devices, steady_seconds=lambda _lease: DUE_SECONDS)
    with (
        patch.multiple(fence_agent, power_off=power_off, read_power=read_power),
        patch.object(fence_levels, "REREAD_PAUSE_SECONDS", 0),
        suppress(LeaseLost),
    ):
        fencer.serve_requests(lease)
        fencer.fence_missing(lease)


def _check_no_loss(world, node):
    if node.worker is not None:
        raise Violation("a node was fenced automatically", f"{node.name} has a worker")
    for instance in world.instances():
        guest = node.host.guests.get(instance["uuid"])
        runs_here = guest and guest.state is DomainState.RUNNING and instance["node_id"] == node.node_id
        if (
            runs_here
            and instance["state"] == "running"
            and (guest.adopted or not node.host.root_pool(instance["uuid"]).storage)
        ):
            raise Violation("a node was fenced automatically", f"{instance['name']} cannot restart from {node.name}")
