"""r0047 keeps each device for the namespace that has it or had it last, and in doubt for an unknown one."""

import pytest
from alembic.migration import MigrationContext
from alembic.operations import Operations

from fleet.ledger.db.database import Database
from fleet.ledger.migrations.versions import r0047_kept_devices
from fleet.ledger.nodes import samples
from fleet.ledger.records import events
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.hardware.hardware import DeviceGroup, HardwareOffer, PciDevice
from fleet.model.nodes.sample import SampleIn
from fleet.model.request import InstanceRequest
from fleet.services.operations.creation.create import Created, create_instance
from tests.support.ledger import fleet_setup
from tests.support.ledger.gpu_setup import card
from tests.support.services import placement_setup

DISK = {"custom_resources": {"nvme": 1}}
GPU = {"gpus": 1}


def add_node(db: Database, name: str = "n1", *, disks: int = 0, card_groups: str = "") -> None:
    for namespace in ("shop", "lab"):
        namespaces.ensure(db, namespace)
    fleet_setup.register(db, name, backend="simulated")
    groups = tuple(DeviceGroup("nvme", (PciDevice(f"0000:0{bus}:00.0", "144d:a808"),)) for bus in range(disks))
    cards = [card(f"{name}-{slot}", details={"iommu_group": group}) for slot, group in enumerate(card_groups)]
    metrics = fleet_setup.figures(**placement_setup.ROOM)
    sample = SampleIn(name, metrics, gpus=cards, hardware=HardwareOffer(groups=groups))
    samples.publish(db, [sample], fleet_setup.PLAIN)


def forget_marks(db: Database) -> None:
    for table in ("node_resources", "node_gpus"):
        fleet_setup.execute(db, f"UPDATE {table} SET kept_for = ''")


def create(db: Database, namespace: str, hardware: dict) -> str:
    """Like release 0.5.0, leave no mark."""
    body = {"cpus": 1, "memory_mb": 64, "placement": {"node": "n1"}, **hardware}
    created = create_instance(placement_setup.context(db), namespace, InstanceRequest.model_validate(body), by=FLEET)
    assert isinstance(created, Created), created
    forget_marks(db)
    return created.uuid


def use_once(db: Database, namespace: str, hardware: dict) -> None:
    fleet_setup.delete(db, create(db, namespace, hardware))


def upgraded_marks(db: Database) -> list[str]:
    """Return those of the disks, then those of the cards."""
    for _ in range(2):
        with db.migration_engine.begin() as conn, Operations.context(MigrationContext.configure(conn)):
            r0047_kept_devices.upgrade()
    disks = fleet_setup.rows(db, "SELECT kept_for FROM node_resources WHERE name = 'nvme' ORDER BY node_id, part")
    cards = fleet_setup.rows(db, "SELECT kept_for FROM node_gpus ORDER BY uuid")
    return [row["kept_for"] for row in (*disks, *cards)]


def test_held_devices_are_kept_and_those_that_were_never_used_are_not(db: Database) -> None:
    add_node(db, disks=2, card_groups="0011")
    create(db, "shop", DISK | GPU)

    assert upgraded_marks(db) == ["shop", "", "shop", "shop", "", ""]


def test_only_device_of_its_name_is_kept_for_its_last_user(db: Database) -> None:
    add_node(db, disks=1, card_groups="01")
    use_once(db, "shop", DISK | GPU)
    use_once(db, "lab", DISK | GPU)

    assert upgraded_marks(db) == ["lab", "lab", ""]


@pytest.mark.parametrize(("users", "mark"), [(["shop", "shop"], "shop"), (["shop", "lab"], "?")], ids=["one", "two"])
def test_any_device_of_a_node_may_have_the_data_of_its_former_users(db: Database, users: list[str], mark: str) -> None:
    add_node(db, disks=2)
    add_node(db, "n2", disks=1)
    for namespace in users:
        use_once(db, namespace, DISK)

    assert upgraded_marks(db) == [mark, mark, ""]


def test_resize_that_gave_a_device_up_counts_as_a_use(db: Database) -> None:
    add_node(db, disks=2)
    uuid = create(db, "shop", {})
    payload = {"custom_resources": {}, "devices_given_up": ["nvme"]}
    db.unit(lambda conn: events.record(conn, "instance", uuid, "instance resize requested", payload, by=FLEET))

    assert upgraded_marks(db) == ["shop", "shop"]


def test_without_the_first_events_only_known_users_decide(db: Database) -> None:
    add_node(db, disks=2, card_groups="01")
    fleet_setup.execute(db, "DELETE FROM events")
    use_once(db, "shop", GPU)
    create(db, "lab", DISK)

    assert upgraded_marks(db) == ["lab", "?", "shop", "?"]


def test_users_before_a_restore_may_not_be_the_last(db: Database) -> None:
    add_node(db, disks=1, card_groups="0")
    use_once(db, "shop", DISK | GPU)
    db.unit(lambda conn: events.record(conn, "cluster", "cluster", "database restored", {}, by=FLEET))

    assert upgraded_marks(db) == ["?", "?"]
