"""A stopped GPU guest migrates, and its domain gets the destination's cards."""

from pathlib import Path

import pytest

from fleet.hypervisor.simulated.driver import simulated_hypervisor
from fleet.ledger.db.database import Database
from fleet.ledger.records import instances
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.lifecycle import OperationKind
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.operations.power.power import change_power
from tests.support.ledger import fleet_setup, gpu_setup
from tests.support.rigs.attempts import finish_operations, worker_of
from tests.support.services import placement_setup


def test_gpu_guest_moves_only_while_stopped(db: Database, tmp_path: Path) -> None:
    ctx = placement_setup.context(db)
    worker = worker_of(ctx, lambda name: simulated_hypervisor(tmp_path, name))
    fleet_setup.register(db, "a", backend="simulated")
    placement_setup.node(db, ctx, "a", gpus=[gpu_setup.card("old")])
    uuid = placement_setup.created(ctx, gpus=1).uuid
    finish_operations(db, worker, uuid)
    fleet_setup.register(db, "b", backend="simulated")
    placement_setup.node(db, ctx, "b", gpus=[gpu_setup.card("new")])
    with pytest.raises(Conflict, match="stop it first"):
        migrate_instance(ctx, instances.get(db, uuid), by=FLEET)

    resize_instance(ctx, uuid, {"memory_mb": 128}, by=FLEET)
    change_power(ctx, uuid, None, OperationKind.STOP, by=FLEET)
    finish_operations(db, worker, uuid)
    assert migrate_instance(ctx, instances.get(db, uuid), by=FLEET).warnings == ()
    finish_operations(db, worker, uuid)

    (domain,) = worker.hypervisor_of("b").domains()
    assert (domain.gpu_uuids, domain.memory_mb) == (("new",), 128)
    assert gpu_setup.bound(db) == {"new": uuid}
    fleet_setup.assert_exact(db)
