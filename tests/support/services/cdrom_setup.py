"""The events of a guest's CD-ROMs."""

from unittest.mock import patch

from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.model.access.actor import FLEET
from fleet.model.domains.driver_errors import refused
from fleet.model.lifecycle import OperationKind
from fleet.services.operations.changes.change_cdrom import change_cdrom
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.power.power import change_power
from tests.support.ledger import fleet_setup
from tests.support.rigs.attempts import finish_operations, worker_of
from tests.support.services import placement_setup
from tests.support.storage.iso_files import add_iso


def without_downloads():
    return patch.object(SimulatedHypervisor, "fetch_image", side_effect=refused("it is not there any more"))


def record_cdrom_events(db, ctx, folder):
    worker = worker_of(ctx, lambda _node: SimulatedHypervisor(folder / "with-drives.json"))
    fleet_setup.register(db, "with-drives", backend="simulated")
    fleet_setup.publish(db, "with-drives", cpus=8, cpu_max_per_instance=8, disk_gb=10)
    ctx.views.refresh()
    iso = add_iso(db, "drivers").name
    uuid = placement_setup.created(ctx, placement={"node": "with-drives"}, disk_gb=1).uuid
    finish_operations(db, worker, uuid)
    change_cdrom(ctx, uuid, None, 1, iso, by=FLEET)
    change_power(ctx, uuid, None, OperationKind.STOP, by=FLEET)
    change_cdrom(ctx, uuid, None, 2, iso, by=FLEET)
    change_cdrom(ctx, uuid, None, 2, None, by=FLEET)
    finish_operations(db, worker, uuid)
    change_power(ctx, uuid, None, OperationKind.START, by=FLEET)
    with without_downloads():
        finish_operations(db, worker, uuid)
    delete_instance(ctx, uuid, None, by=FLEET)
    finish_operations(db, worker, uuid)
