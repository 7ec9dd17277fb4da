"""Rows in the forms of 0.5.0 mean the same after the revision, also if it is repeated."""

import json
from collections.abc import Iterator
from contextlib import closing

import pytest

from fleet.ledger.capacity import gpus
from fleet.ledger.capacity.gpus import GpuPool
from fleet.ledger.db import ledger_format, migrate
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import abilities, supplies
from fleet.ledger.records import images, instances
from fleet.ledger.records.access import namespace_keys
from fleet.ledger.records.requests import waiting
from fleet.ledger.records.task_state import tasks
from fleet.model.access.reach import Reach
from fleet.model.access.rights import VIEWER
from fleet.model.domains.domain import MigrationEndpoint
from fleet.model.tasks.task import TaskKind
from tests.support.ledger.fleet_setup import rows
from tests.support.ledger.old_rows import insert

GUEST = {"namespace": "lab", "cpus": 1, "memory_mb": 64, "disk_gb": 1}


def add_keys(db: Database) -> None:
    insert(db, "namespaces", name="lab")
    for name, expires_at in {"writer": None, "both": None, "was-both": 1}.items():
        insert(db, "namespace_keys", namespace="lab", name=name, key_hash="ordinary", expires_at=expires_at)
    for name in ("both", "was-both"):
        insert(db, "read_only_keys", namespace="lab", name=name, key_hash="reading")
    former = {"selector": "ab", "former_hash": "former", "former_created_at": 3, "former_ends_at": 2**62}
    insert(db, "read_only_keys", namespace="lab", name="reader", key_hash="reading", created_at=5, **former)


def add_images(db: Database) -> None:
    for name, is_iso in {"installer": 1, "disk": 0}.items():
        insert(db, "images", id=name, name=name, format="raw", arch="x86_64", is_iso=is_iso)
        (answer,) = rows(db, "SELECT * FROM images WHERE id = :id", id=name)
        insert(db, "idempotency_keys", idempotency_key=name, answer=dict(answer))


def add_instances(db: Database) -> None:
    flags = {"node_id": 1, "sleeping": 1, "pause_reason": "user", "panicked": 1}
    insert(db, "instances", **GUEST, uuid="waits", state="creating", wait_reason="full")
    insert(db, "instances", **GUEST, uuid="boots", state="creating", node_id=1)
    for state in ("running", "stopped", "lost"):
        insert(db, "instances", **GUEST, **flags, uuid=state, state=state)


def add_tasks(db: Database) -> None:
    insert(db, "tasks", id="maintenance", kind="drain", state="running", active=1)
    insert(db, "tasks", id="drain", kind="drain", node="n1", state="running", active=1)
    errors = [
        "waits for the lock on its disk: held",
        "waits for its node's storage: pool fast is offline",
        "waits because the ledger was restored: node n1 has not said",
        "it no longer waits for the lock on its disk",
    ]
    for position, error in enumerate(errors):
        insert(db, "operations", uuid=f"o{position}", kind="migrate", state="pending", error=error)
        insert(db, "task_moves", task_id="drain", position=position, state="moving", operation_id=f"o{position}")
    params = {"since": 1, "nodes": "ab", "totals": "[1]", "max_moves": 3}
    insert(db, "tasks", id="rebalance", kind="rebalance", state="done", params=params)
    insert(db, "tasks", id="room", kind="make_room", state="done", params={"since": 1})
    insert(db, "task_moves", task_id="rebalance", position=0, state="cancelled", details={"skipped": True, "plan": 2})
    insert(db, "task_moves", task_id="rebalance", position=1, state="cancelled", details={"plan": 2})


def add_nodes(db: Database) -> None:
    worker = {
        "landing": {"uri": "qemu+tls://n1/system"},
        "landing_cpus": {"shared_cpus": "0-7", "unshared_cells": [1]},
        "landing_pools": {"bulk": "/srv/bulk"},
        "landing_access": {"vms": "<source/>"},
    }
    insert(db, "nodes", id=1, name="n1", worker=worker)
    insert(db, "nodes", id=2, name="n2", worker={"landing": None})
    insert(db, "node_gpu_pools", node_id=1, profile="", total=2, used=3)
    insert(db, "node_gpu_pools", node_id=1, profile="1g.10gb", total=7, used=1)
    insert(db, "node_resources", node_id=1, name="gpus-spare", total=5, declared_by="api")


@pytest.fixture
def old(ledger_url: str) -> Iterator[Database]:
    with closing(Database(ledger_url)) as db:
        migrate.run_alembic(db, "r0038")
        yield db


def upgrade_twice(db: Database) -> None:
    """The second run is that after an interruption just before the revision was recorded."""
    migrate.run_alembic(db, "r0039")
    db.unit(lambda conn: ledger_format.store(conn, "r0038"))
    migrate.migrate(db)


def check_keys(db: Database) -> None:
    listed = {key.name: key.read_only for key in namespace_keys.listing(db, "lab", 10)}
    assert listed == {"both": False, "reader": True, "was-both": True, "writer": False}
    secrets = namespace_keys.credentials(db, "lab", "reader")
    assert [(secret.key_hash, secret.created_at_us, secret.selector, secret.rights) for secret in secrets] == [
        ("reading", 5, "ab", VIEWER),
        ("former", 3, "ab", VIEWER),
    ]


def check_images(db: Database) -> None:
    answers = [json.loads(row["answer"]) for row in rows(db, "SELECT answer FROM idempotency_keys")]
    for found in (images.listing(db, 10), map(images.from_kept, answers)):
        assert {image.name: image.format for image in found} == {"installer": "iso", "disk": "raw"}


def check_instances(db: Database) -> None:
    found = {one.uuid: (one.shown_state, one.sleeping, one.panicked) for one in instances.listing(db, Reach("lab"), 10)}
    assert found == {
        "waits": ("pending", False, False),
        "boots": ("creating", False, False),
        "running": ("paused", False, True),
        "stopped": ("sleeping", True, False),
        "lost": ("lost", False, False),
    }
    assert [instance.uuid for instance in waiting.queue(db)] == ["waits"]


def check_tasks(db: Database) -> None:
    by_id = {task.id: task for task in tasks.listing(db, 10)}
    assert tasks.running(db, TaskKind.MAINTENANCE).id == "maintenance"
    assert [task.id for task in tasks.all_running(db, TaskKind.DRAIN)] == ["drain"]
    assert [move.waits_for for move in by_id["drain"].moves] == ["lock", "storage", "survey", None]
    assert [(move.state, move.details) for move in by_id["rebalance"].moves] == [
        ("skipped", {"plan": 2}),
        ("cancelled", {"plan": 2}),
    ]
    assert by_id["rebalance"].params == {"max_moves": 3}
    assert by_id["room"].params == {"since": 1}


def check_nodes(db: Database) -> None:
    assert {node.name: node.endpoint for node in abilities.listing(db)} == {
        "n1": MigrationEndpoint(
            uri="qemu+tls://n1/system",
            shared_cpus="0-7",
            unshared_cells=(1,),
            pools={"bulk": "/srv/bulk"},
            network_access={"vms": "<source/>"},
        ),
        "n2": None,
    }
    assert gpus.of_node(db, 1).pools == {"": GpuPool(total=2, used=3), "1g.10gb": GpuPool(total=7, used=1)}
    assert [supply.name for supply in supplies.of_nodes(db, [1])[1]] == ["gpus-spare"]


def test_rows_keep_their_meaning(old: Database) -> None:
    """One test, because the migration takes longer than all checks."""
    for add in (add_keys, add_images, add_instances, add_tasks, add_nodes):
        add(old)

    upgrade_twice(old)

    for check in (check_keys, check_images, check_instances, check_tasks, check_nodes):
        check(old)
