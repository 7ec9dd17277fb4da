"""Rescues."""

from fleet.model.access.actor import FLEET
from fleet.services.operations.power.rescue import rescue_instance
from tests.overlap import choices
from tests.overlap.steps.base import instance_named, placed, step
from tests.support.services.rescue_setup import rescue_image


@step(0, choices.stopped_guests)
def rescue(world, name):
    placed(rescue_instance(world.ctx, instance_named(world, name).uuid, None, rescue_image(world.db), by=FLEET))
