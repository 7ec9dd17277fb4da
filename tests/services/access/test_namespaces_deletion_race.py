"""A create races with the deletion of its namespace: only the first succeeds."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from fleet import bootstrap
from fleet.config import load_settings
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict, NotFound
from fleet.model.request import InstanceRequest
from fleet.services.base.context import Context
from fleet.services.operations.creation.create import Created, create_instance
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import instance_counts
from tests.support.scale.sizes import sized

ROUNDS = sized(6, soak=15)


def _race(db: Database, ctx: Context, name: str) -> tuple[bool, bool]:
    """Create and delete at once; return which of them succeeded."""
    start = threading.Barrier(2)

    def create() -> bool:
        start.wait(10)
        try:
            return isinstance(create_instance(ctx, name, InstanceRequest(cpus=1, memory_mb=64), by=FLEET), Created)
        except NotFound:
            return False

    def delete() -> bool:
        start.wait(10)
        try:
            return namespaces.delete(db, name, by=FLEET)
        except Conflict:
            return False

    with ThreadPoolExecutor(2) as pool:
        made, gone = pool.submit(create), pool.submit(delete)
        return made.result(30), gone.result(30)


def test_create_in_deleted_namespace_leaves_nothing(db: Database) -> None:
    fleet_setup.node(db, cpus=8, cpu_max_per_instance=8, memory_mb=65536, disk_gb=1000)
    namespaces.ensure(db, "gone")
    namespaces.delete(db, "gone", by=FLEET)
    ctx = bootstrap.with_parts(load_settings(None, {}), db, lambda _wake: None, {})

    with pytest.raises(NotFound):
        create_instance(ctx, "gone", InstanceRequest(cpus=1, memory_mb=64), by=FLEET)

    assert instance_counts(db) == {}
    fleet_setup.assert_exact(db)


def test_create_and_deletion_of_its_namespace_never_both_succeed(db: Database) -> None:
    fleet_setup.node(db, cpus=1000, cpu_max_per_instance=8, memory_mb=1 << 20, disk_gb=10_000)
    ctx = bootstrap.with_parts(load_settings(None, {}), db, lambda _wake: None, {})
    ctx.views.view()
    for round_number in range(ROUNDS):
        name = f"ns-{round_number}"
        namespaces.ensure(db, name)

        created, deleted = _race(db, ctx, name)

        assert created is not deleted
    fleet_setup.assert_exact(db)
