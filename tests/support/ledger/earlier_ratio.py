"""Fleets that have run under the earlier default of RAM_OVERCOMMIT_RATIO."""

from alembic.migration import MigrationContext
from alembic.operations import Operations

from fleet.ledger.db.database import Database
from fleet.ledger.migrations.versions import r0042_memory_ratio
from tests.support.ledger.fleet_setup import execute
from tests.support.services import placement_setup

NODE_MB = 8192


def unconfigured_fleet(db: Database, **guests_mb: list[int]) -> None:
    """Add nodes of `NODE_MB` with guests of these sizes, and leave no setting stored."""
    ctx = placement_setup.context(db, ram_overcommit_ratio="3.0")
    for name in guests_mb:
        placement_setup.node(db, ctx, name, memory_mb=NODE_MB)
    for name, sizes_mb in guests_mb.items():
        for memory_mb in sizes_mb:
            placement_setup.created(ctx, memory_mb=memory_mb, placement={"node": name})
    execute(db, "UPDATE charges SET settled_at = 1")  # the samples include the guests, which touch no memory
    execute(db, "UPDATE scheduler_node_capacity SET pending_memory_mb = 0")
    execute(db, "DELETE FROM config")


def run_revision(db: Database) -> None:
    with db.migration_engine.begin() as conn, Operations.context(MigrationContext.configure(conn)):
        r0042_memory_ratio.upgrade()
