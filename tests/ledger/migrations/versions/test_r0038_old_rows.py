"""r0038 gives the rows of earlier releases today's form, also when an interrupted run is repeated."""

import json
from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Any

import pytest
from sqlalchemy import JSON, String, inspect

from fleet.ledger.db import ledger_format, migrate
from fleet.ledger.db.database import Database
from fleet.ledger.migrations import rewriting
from fleet.ledger.records.instance_queries import watches
from fleet.model.networks.interfaces import version_1_macs
from tests.servers import fresh_database
from tests.support.ledger.fleet_setup import execute, rows

APART = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "noisy", "app": "büro"}}
ON_SSD = {"resource": "metal_server", "operator": "has", "tags": {"disk": "ssd"}}
RULES = {
    "rule": {"placement_rules": [{**APART, "within": "rack"}, ON_SSD]},
    "group": {"placement_rules": [{"any_of": [ON_SSD, {"all_of": [APART]}]}]},
    "affinity": {"affinity": {"require_without_tag": ["role"], "require_with_tag": [" tier = db ", "empty="]}},
    "metadata": {"metadata": {"affinity": {"require_without_tag": ["role=noisy"]}}},
    "prefers": {"affinity": {"prefer_without_tag": ["role"]}},
    "weights": {"affinity": {"db": 100}},
    "invalid": {"metadata": {"affinity": "anything"}},
}
LINKS = {"disks": {"parent": "", "sums": {"size_bytes": 24, "sha256": ""}}}  # of a data disk named `disks`
IMAGE = {"initrd_sha256": "", "name": "debian"}


def insert(db: Database, table: str, **values: Any) -> None:
    """Columns that need a value, and get none, are empty."""
    for column in inspect(db.engine).get_columns(table):
        name = column["name"]
        if name not in values and not column["nullable"] and column["default"] is None and name != "id":
            is_document = isinstance(column["type"], JSON) or str(column["type"]).startswith("LONGTEXT")
            values[name] = {} if is_document else "" if isinstance(column["type"], String) else 0
    values = {name: json.dumps(value) if isinstance(value, dict) else value for name, value in values.items()}
    names = ", ".join(f"`{name}`" for name in values)
    execute(db, f"INSERT INTO {table} ({names}) VALUES ({', '.join(f':{name}' for name in values)})", **values)


def add_instances(db: Database) -> None:
    def instance(uuid: str, state: str = "running", **values: Any) -> None:
        insert(db, "instances", uuid=uuid, namespace="tenant", state=state, updated_at=5, **values)

    for name, request in RULES.items():
        instance(name, request=request)
    instance("deleted-rule", "deleted", request=RULES["rule"])

    ports = {"22": "$(id):22", "80": "[::1]:40001", "0": "127.0.0.1:1"}
    instance("false", guest={"addresses": ["::1%$(id)", "10.0.0.5", "x"], "ports": ports})
    instance("first", guest={"machine": "q35"})
    instance("two-networks", guest={"machine": "q35"}, request={"networks": ["a", "b"]})
    instance("adopted", guest={"machine": "q35"}, origin="adopted")
    instance("reported", guest={"machine": "q35", "macs": ["0e:00:00:00:00:01"]})

    instance("sf-old", shakenfist_request={"cpus": 1})
    instance("sf-new", shakenfist_request={"cdrom_positions": [1], "metadata": None})

    for uuid, state in (("unrecorded", "done"), ("awaiting", "pending"), ("charged", "done")):
        instance(uuid, "stopped", sleeping=True)
        delete = {"kind": "delete", "state": state, "finished_at": 9 if state == "done" else None}
        insert(db, "operations", uuid=uuid, instance_uuid=uuid, params={"awaited_copies": ["copy"]}, **delete)
    insert(db, "charges", instance_uuid="charged", role="primary")

    for uuid, request in (("own-schedule", {"snapshot_every_seconds": 86_400}), ("under-policy", {})):
        instance(uuid, request=request)
        insert(
            db, "snapshot_schedules", instance_uuid=uuid, keep=3, policy="*", policy_window="01:00-05:00", opens_at=7
        )


def add_moves(db: Database) -> None:
    for uuid, named in (("unnamed", None), ("replaced", "replaced-ended"), ("named", "named-older"), ("none", None)):
        insert(db, "charges", instance_uuid=uuid, role="incoming", operation_uuid=named)
        insert(db, "operations", uuid=f"{uuid}-ended", instance_uuid=uuid, kind="migrate", created_at=3, finished_at=4)
        insert(db, "operations", uuid=f"{uuid}-stop", instance_uuid=uuid, kind="stop", created_at=3)
        if uuid != "none":
            insert(db, "operations", uuid=f"{uuid}-older", instance_uuid=uuid, kind="migrate", created_at=1)
            insert(db, "operations", uuid=f"{uuid}-newer", instance_uuid=uuid, kind="evacuate", created_at=2)


def add_other_rows(db: Database) -> None:
    for node_id, state in ((1, "deleted"), (2, "missing")):
        insert(db, "nodes", id=node_id, name=state, state=state)
    for node_id in (0, 1, 2):
        insert(db, "node_resources", node_id=node_id, name="licence")
    for arch in ("amd64", "arm64"):
        insert(db, "images", id=arch, name=arch, arch=arch)
        insert(db, "idempotency_keys", idempotency_key=arch, answer={**IMAGE, "arch": arch})
    insert(db, "idempotency_keys", idempotency_key="node", answer={"arch": "arm64"})

    insert(db, "tasks", id="evacuate-old", kind="evacuate", details={"rebuild": True})
    insert(
        db, "tasks", id="evacuate-new", kind="evacuate", details={"restore": True}, params={"replaces_devices": True}
    )
    insert(db, "tasks", id="drain", kind="drain", node="a")
    insert(db, "tasks", id="maintenance", kind="drain")
    insert(db, "tasks", id="rebalance-old", kind="rebalance", params={"since": 1})
    insert(db, "tasks", id="rebalance-new", kind="rebalance", params={"max_moves": 0})
    insert(db, "tasks", id="room-old", kind="make_room")
    insert(db, "tasks", id="room-new", kind="make_room", params={"held_node_ids": [2]})
    for position in (0, 1):
        insert(db, "task_moves", task_id="rebalance-old", position=position)

    for uuid, state, is_planned in (("planned", "creating", True), ("stale", "ready", True), ("ready", "ready", False)):
        insert(db, "disk_snapshots", uuid=uuid, state=state, links={"disks": LINKS, "is_planned": is_planned})


@pytest.fixture(scope="module", params=["sqlite", "mariadb"])
def migrated(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Database]:
    """The revision has failed once at its first change of the schema, and has then run twice."""
    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        url = f"sqlite:///{tmp_path_factory.mktemp('r0038')}/ledger.db"
        if request.param == "mariadb":
            url = stack.enter_context(fresh_database(request.getfixturevalue("mariadb")))
        db = stack.enter_context(closing(Database(url)))
        migrate.run_alembic(db, "r0037")
        add_instances(db)
        add_moves(db)
        add_other_rows(db)

        patch.setattr(rewriting, "BATCH_ROWS", 3)
        with pytest.MonkeyPatch.context() as failing:
            failing.delattr("alembic.op.drop_column")
            with pytest.raises(AttributeError, match="drop_column"):
                migrate.run_alembic(db, "r0038")
        migrate.run_alembic(db, "r0038")
        db.unit(lambda conn: ledger_format.store(conn, "r0037"))
        migrate.run_alembic(db, "r0038")
        patch.undo()
        yield db


def values(db: Database, statement: str) -> dict[Any, Any]:
    return dict(row.values() for row in rows(db, statement))


def documents(db: Database, statement: str) -> dict[str, Any]:
    return {key: json.loads(text or "null") for key, text in values(db, statement).items()}


def test_watchers_get_the_rows_that_a_create_writes(migrated: Database) -> None:
    listing = "SELECT instance_uuid, tag_digest, within_label FROM rule_watches ORDER BY 1, 2, 3"
    written = rows(migrated, listing)

    migrated.unit(lambda conn: watches.relist(conn, RULES))

    assert [row["instance_uuid"] for row in written] == [*["affinity"] * 3, "group", "metadata", "rule"]
    assert written == rows(migrated, listing)


def test_guests_lose_false_addresses_and_get_their_macs(migrated: Database) -> None:
    assert documents(migrated, "SELECT uuid, guest FROM instances WHERE guest IS NOT NULL") == {
        "false": {"addresses": ["10.0.0.5"], "ports": {"80": "[::1]:40001"}},
        "first": {"machine": "q35", "macs": version_1_macs("first", 1)},
        "two-networks": {"machine": "q35", "macs": version_1_macs("two-networks", 2)},
        "adopted": {"machine": "q35"},
        "reported": {"machine": "q35", "macs": ["0e:00:00:00:00:01"]},
    }


def test_requests_to_sf_get_the_later_keys(migrated: Database) -> None:
    assert documents(migrated, "SELECT uuid, shakenfist_request FROM instances WHERE uuid IN ('sf-old', 'sf-new')") == {
        "sf-old": {"cpus": 1, "cdrom_positions": [], "metadata": {}},
        "sf-new": {"cdrom_positions": [1], "metadata": None},
    }


def test_only_an_instance_whose_delete_is_done_changes_its_state(migrated: Database) -> None:
    changed = rows(migrated, "SELECT uuid, state, sleeping, updated_at FROM instances WHERE updated_at <> 5")

    assert changed == [{"uuid": "unrecorded", "state": "deleted", "sleeping": 0, "updated_at": 9}]


def test_reservations_name_the_newest_open_move_unless_they_name_an_open_one(migrated: Database) -> None:
    assert values(migrated, "SELECT instance_uuid, operation_uuid FROM charges WHERE role = 'incoming'") == {
        "unnamed": "unnamed-newer",
        "replaced": "replaced-newer",
        "named": "named-older",
        "none": None,
    }


def test_only_removed_nodes_lose_their_supplies(migrated: Database) -> None:
    assert values(migrated, "SELECT node_id, name FROM node_resources") == {0: "licence", 2: "licence"}


def test_arm64_images_get_uefi(migrated: Database) -> None:
    assert values(migrated, "SELECT name, firmware FROM images") == {"amd64": "bios", "arm64": "uefi"}
    assert documents(migrated, "SELECT idempotency_key, answer FROM idempotency_keys") == {
        "amd64": {**IMAGE, "arch": "amd64"},
        "arm64": {**IMAGE, "arch": "arm64", "firmware": "uefi"},
        "node": {"arch": "arm64"},
    }


def test_own_schedule_no_longer_stands_for_a_policy(migrated: Database) -> None:
    listing = "SELECT instance_uuid, keep, policy, policy_window, opens_at FROM snapshot_schedules ORDER BY 1"

    assert [tuple(row.values()) for row in rows(migrated, listing)] == [
        ("own-schedule", 3, None, "", None),
        ("under-policy", 3, "*", "01:00-05:00", 7),
    ]


def test_tasks_get_the_later_keys(migrated: Database) -> None:
    assert documents(migrated, "SELECT id, details FROM tasks WHERE kind IN ('evacuate', 'drain')") == {
        "drain": {"ignore_pins": False},
        "maintenance": {},
        "evacuate-old": {"rebuild": True, "restore": False},
        "evacuate-new": {"restore": True},
    }
    assert documents(migrated, "SELECT id, params FROM tasks WHERE kind <> 'drain'") == {
        "evacuate-old": {"replaces_devices": False},
        "evacuate-new": {"replaces_devices": True},
        "rebalance-old": {"since": 1, "max_moves": 2},
        "rebalance-new": {"max_moves": 0},
        "room-old": {"held_node_ids": []},
        "room-new": {"held_node_ids": [2]},
    }


def test_complete_snapshot_loses_the_links_of_an_earlier_attempt(migrated: Database) -> None:
    found = documents(migrated, "SELECT uuid, links FROM disk_snapshots")

    assert found == {"planned": LINKS, "stale": None, "ready": LINKS}
