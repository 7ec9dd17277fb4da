"""Dedicated cores, huge pages and devices."""

from fleet.model.access.actor import FLEET
from fleet.model.request import InstanceRequest
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.creation.create import create_instance
from tests.overlap import choices, hardware
from tests.overlap.choices import one_of
from tests.overlap.ledger import TENANTS
from tests.overlap.steps.base import instance_named, node_named, placed, require, step


@step(0, choices.new_names, one_of(*hardware.REQUESTS, "dedicated"), one_of("", "", "sleepy"))
def create_with(world, name, kind, sleepy=""):
    require(name not in world.uuids)
    options = {**hardware.REQUESTS[kind], "sleep_after_idle_seconds": 1 if sleepy else 0}
    request = InstanceRequest(name=name, cpus=1, memory_mb=512, disk_gb=3, **options)
    world.uuids[name] = placed(create_instance(world.ctx, TENANTS[0], request, by=FLEET)).uuid


@step(0, choices.stopped_guests, one_of(*hardware.REFITS))
def refit(world, name, *changes):
    amounts = {field: int(amount) for field, amount in (change.split("=") for change in changes)}
    dedicated = amounts.pop("dedicated", None)
    options = {
        "dedicated": None if dedicated is None else bool(dedicated),
        "huge_pages_mb": amounts.pop("huge_pages_mb", None),
        "resources": {hardware.DEVICE: amounts.pop(hardware.DEVICE)} if hardware.DEVICE in amounts else {},
    }
    placed(resize_instance(world.ctx, instance_named(world, name).uuid, amounts, by=FLEET, **options))


@step(0, choices.switched_off_nodes, one_of("smt", "no-smt", "renumbered", "fewer-pages"))
def equip(world, name, layout="smt"):
    """A host gets its first hardware, or other hardware while it is off."""
    node = node_named(world, name)
    require(node.host.offer is None or not node.host.is_on)
    node.host.offer = hardware.offer_of(layout)
    if node.host.is_on:
        node.sample()
        world.ctx.views.refresh()
