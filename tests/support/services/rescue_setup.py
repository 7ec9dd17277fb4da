"""An image for rescues on nodes that read no file."""

from uuid import NAMESPACE_OID, uuid5

from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.records import images
from fleet.model.access.actor import FLEET
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.model.lifecycle import OperationKind
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.power import end_rescue
from fleet.services.operations.power.power import change_power
from fleet.services.operations.power.rescue import rescue_instance
from tests.support.ledger import fleet_setup
from tests.support.rigs.attempts import finish_operations, worker_of
from tests.support.services import placement_setup


def rescue_image(db, name="tools", *, min_disk_gb=2, arch="x86_64"):
    """Register the image unless it exists, and return its name."""
    if images.get(db, name) is None:
        image = Image(
            id=str(uuid5(NAMESPACE_OID, name)),
            name=name,
            format=ImageFormat.QCOW2,
            arch=arch,
            min_disk_gb=min_disk_gb,
            file=ImageFile("0" * 64, 1),
        )
        images.add(db, image, by=FLEET)
    return name


def record_rescue_events(db, ctx, folder):
    worker = worker_of(ctx, lambda _node: SimulatedHypervisor(folder / "rescuing.json"))
    fleet_setup.register(db, "rescuing", backend="simulated")
    fleet_setup.publish(db, "rescuing", cpus=8, cpu_max_per_instance=8, disk_gb=10)
    ctx.views.refresh()
    uuid = placement_setup.created(ctx, placement={"node": "rescuing"}, disk_gb=1).uuid
    change_power(ctx, uuid, None, OperationKind.STOP, by=FLEET)
    finish_operations(db, worker, uuid)
    rescue_instance(ctx, uuid, None, rescue_image(db), by=FLEET)
    finish_operations(db, worker, uuid)
    end_rescue.request(ctx, uuid, end_rescue.SYSTEM_ENDED, by=FLEET)
    finish_operations(db, worker, uuid)
    delete_instance(ctx, uuid, None, by=FLEET)
    finish_operations(db, worker, uuid)
