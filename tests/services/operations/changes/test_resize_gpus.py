"""On a libvirt node, the locked memory of a GPU guest follows its size."""

from pathlib import Path

from fleet.hypervisor.simulated.driver import simulated_hypervisor
from fleet.ledger.capacity import charges
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.model.access.actor import FLEET
from fleet.model.hardware.hardware import locked_mb_of
from fleet.model.lifecycle import OperationKind
from fleet.model.nodes.features import Feature
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.power.power import change_power
from fleet.services.scheduling.place import Refusal
from tests.support.ledger import fleet_setup, gpu_setup
from tests.support.rigs.attempts import finish_operations, worker_of
from tests.support.services import placement_setup


def test_resize_locks_the_new_size_and_keeps_the_card(db: Database, tmp_path: Path) -> None:
    ctx = placement_setup.context(db)
    worker = worker_of(ctx, lambda name: simulated_hypervisor(tmp_path, name))
    fleet_setup.register(db, "a", backend="libvirt")
    node_registry.report_worker(db, "a", {"version": "libvirt 9.0", "features": list(Feature)})
    placement_setup.node(db, ctx, "a", memory_mb=8192, gpus=[gpu_setup.card("card")])
    uuid = placement_setup.created(ctx, gpus=1, memory_mb=1024).uuid
    finish_operations(db, worker, uuid)
    change_power(ctx, uuid, None, OperationKind.STOP, by=FLEET)
    finish_operations(db, worker, uuid)

    assert isinstance(resize_instance(ctx, uuid, {"memory_mb": 8200}, by=FLEET), Refusal)
    for memory_mb in (4096, 512):
        resize_instance(ctx, uuid, {"memory_mb": memory_mb}, by=FLEET)
        finish_operations(db, worker, uuid)
        (charge,) = charges.of_instance(db, uuid)
        assert locked_mb_of(charge.holdings) == memory_mb
        assert gpu_setup.bound(db) == {"card": uuid}
        fleet_setup.assert_exact(db)
