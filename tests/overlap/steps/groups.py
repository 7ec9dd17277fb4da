"""The create of a group."""

from fleet.model.access.actor import FLEET
from fleet.model.instances.instance_group import GroupRequest
from fleet.model.request import InstanceRequest
from fleet.services.operations.creation import create_group as groups
from fleet.services.scheduling.place import Refusal
from tests.overlap import choices
from tests.overlap.choices import one_of
from tests.overlap.ledger import TENANTS
from tests.overlap.steps.base import placed, require, step
from tests.overlap.violation import Violation


def new_names(world):
    return [f"g{len(world.uuids)}"] if choices.new_names(world) else []


@step(0, new_names, one_of("2", "2", "3"), one_of("", "node"))
def create_group(world, name, count, apart=""):
    member = InstanceRequest(name=name, cpus=1, memory_mb=512, disk_gb=3)
    request = GroupRequest(instance=member, count=int(count), apart=apart)
    require(world.uuids.keys().isdisjoint(request.names))
    result = groups.create_group(world.ctx, TENANTS[0], request, by=FLEET)
    stored = [row for row in world.instances() if row["name"] in request.names]
    if len(stored) != (0 if isinstance(result, Refusal) else request.count):
        raise Violation("a group is admitted whole or not at all", f"{name} has {len(stored)} members")
    world.uuids.update(zip(request.names, (made.uuid for made in placed(result).members), strict=True))
