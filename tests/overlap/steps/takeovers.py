"""The import of an adopted guest. Anything can happen between its first read and its create."""

from fleet.ledger import takeovers
from fleet.ledger.plan import Takeover
from fleet.model.request import InstanceRequest
from fleet.services.operations.creation import takeover
from tests.overlap.steps.base import ADMIN, instance_named, node_named, placed, require, step
from tests.overlap.violation import Violation


def _request(name):
    return InstanceRequest(name=name, cpus=1, memory_mb=512, disk_gb=3)


def _guest_of(world, instance):
    return node_named(world, instance.node).host.guests.get(instance.uuid)


def adopted_guests(world):
    return [row["name"] for row in world.instances() if row["origin"] == "adopted"]


def guests_being_imported(world):
    return sorted(world.imports)


def successor_names(world):
    """A successor does not count against the run's limit, which its adopted guest has often reached."""
    return [letter for letter in "zyx" if letter not in world.uuids][:1]


@step(0, adopted_guests)
def begin_import(world, name):
    adopted = instance_named(world, name)
    wanted = Takeover(uuid=adopted.uuid, last_start=takeovers.last_start(world.db, adopted.uuid), by=ADMIN.by)
    takeover.checked(world.ctx, wanted, _request("any"))
    world.imports[name] = (wanted, _guest_of(world, adopted).starts)


@step(0, guests_being_imported, successor_names)
def take_over(world, name, successor):
    """The steps find an instance by its name, so the successor gets a new one."""
    require(name in world.imports and successor not in world.uuids)
    wanted, starts = world.imports.pop(name)
    world.uuids[successor] = placed(takeover.take_over(world.ctx, wanted, _request(successor))).uuid
    if not world.was_restored and _guest_of(world, instance_named(world, name)).starts != starts:
        raise Violation("an outdated copy has replaced an adopted guest", name)
