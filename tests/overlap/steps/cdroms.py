"""CD-ROMs in the drives of guests."""

from fleet.ledger.records import images
from fleet.model.access.actor import FLEET
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.model.lifecycle import OperationKind
from fleet.services.operations.changes.change_cdrom import change_cdrom
from fleet.services.operations.power.power import change_power
from tests.overlap import choices
from tests.overlap.choices import one_of
from tests.overlap.steps.base import instance_named, step

ISOS = one_of("red", "blue")
DRIVES = one_of("1", "1", "2")


@step(0, choices.guests, ISOS, DRIVES)
def insert(world, name, iso, drive="1"):
    if images.get(world.db, iso) is None:
        file = ImageFile("0" * 64, 1)
        new = Image(id=world.ctx.new_uuid(), name=iso, format=ImageFormat.ISO, arch="x86_64", min_disk_gb=0, file=file)
        images.add(world.db, new, by=FLEET)
    change_cdrom(world.ctx, instance_named(world, name).uuid, None, int(drive), iso, by=FLEET)


@step(0, choices.guests, DRIVES)
def eject(world, name, drive="1"):
    change_cdrom(world.ctx, instance_named(world, name).uuid, None, int(drive), None, by=FLEET)


@step(0, choices.stopped_guests)
def boot_from_cdrom(world, name):
    change_power(world.ctx, instance_named(world, name).uuid, None, OperationKind.START, from_cdrom=True, by=FLEET)


@step(0, ISOS)
def remove_iso(world, iso):
    images.remove(world.db, iso, by=FLEET)


@step(0, choices.registered_nodes, ISOS)
def lose_iso(world, node, iso):
    """The node lacks the file, and cannot download it."""
    world.nodes[node].host.unavailable_isos.add(iso)
