"""UEFI variables and TPMs."""

from fleet.model.access.actor import FLEET
from fleet.model.instances.update import InstanceUpdate
from fleet.model.lifecycle import OperationKind
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.power.power import change_power
from tests.overlap import choices
from tests.overlap.choices import one_of
from tests.overlap.steps.base import instance_named, placed, step


@step(0, choices.guests)
def reset_variables(world, name):
    update = InstanceUpdate(virtual_hardware={"firmware": "uefi"}, reset_variables=True)
    placed(update_instance(world.ctx, instance_named(world, name).uuid, None, update, by=FLEET))


@step(0, choices.guests, one_of("on", "on", "on", "off"))
def tpm(world, name, switch="on"):
    update = InstanceUpdate(virtual_hardware={"firmware": "uefi", "tpm": switch == "on"})
    placed(update_instance(world.ctx, instance_named(world, name).uuid, None, update, by=FLEET))


@step(0, choices.stopped_guests)
def new_tpm(world, name):
    change_power(world.ctx, instance_named(world, name).uuid, None, OperationKind.START, new_tpm=True, by=FLEET)
