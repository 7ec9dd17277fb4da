"""What passthrough rules out: two instances in one IOMMU group, and MIG slices for libvirt's guests."""

from typing import Any

import pytest

from fleet.ledger.capacity import gpus
from fleet.ledger.checks.reconcile import reconcile
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_sums
from fleet.ledger.records.control_plane import leases
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Refused
from fleet.model.capacity.stock import Stock
from fleet.model.hardware.gpu_inventory import GpuRequest, uuids_of
from fleet.model.hardware.gpu_report import ReportedUnit, Unit
from fleet.model.request import InstanceRequest
from fleet.placement.formats.document import inventory_form, inventory_of
from fleet.placement.gpus import GpuTable
from fleet.services.operations.creation.create import Created, create_instance
from fleet.services.scheduling.place import Refusal
from tests.support.ledger import fleet_setup, gpu_setup
from tests.support.ledger.gpu_setup import ask, card
from tests.support.services import placement_setup


def cards(groups: str, prefix: str = "") -> list[ReportedUnit]:
    """Return the cards a, b, c…, with one digit for the group of each."""
    names = zip("abcdef", groups, strict=False)
    return [card(prefix + name, details={"iommu_group": group}) for name, group in names]


def create(db: Database, **asked: Any) -> Created | Refusal:
    request = InstanceRequest.model_validate({"cpus": 1, "memory_mb": 64, "gpus": 1, **asked})
    return create_instance(placement_setup.context(db), fleet_setup.NAMESPACE, request, by=FLEET)


def test_guard_gives_a_group_to_one_instance_until_it_is_deleted(db: Database) -> None:
    node_id = gpu_setup.node(db, gpus=cards("00"))
    first = fleet_setup.admitted(db, ask(node_id))

    assert isinstance(fleet_setup.admit(db, ask(node_id)), Refused)
    assert [unit.state for unit in gpus.of_node(db, node_id).of(Unit.CARD)] == ["bound", "withheld"]
    assert {uuid: unit.withheld for uuid, unit in gpus.held_by(db, first, node_id).items()} == {"a": False, "b": True}
    fleet_setup.assert_exact(db)

    fleet_setup.delete(db, first)
    fleet_setup.admitted(db, ask(node_id, 2))


@pytest.mark.parametrize(("declared", "used"), [(0, 2), (2, 1)])
def test_withheld_cards_are_not_shown_as_free(db: Database, declared: int, used: int) -> None:
    node_id = gpu_setup.node(db, gpus=cards("0011"), gpu_count=declared)
    fleet_setup.admitted(db, ask(node_id))

    assert gpus.of_node(db, node_id).counts()[""].used == used
    assert node_sums.read(db, 1).gpus_used == used


def test_requests_take_the_groups_that_waste_no_card(db: Database) -> None:
    node_id = gpu_setup.node(db, gpus=cards("011023"))

    single = fleet_setup.admitted(db, ask(node_id))
    triple = fleet_setup.admitted(db, ask(node_id, 3))

    assert gpu_setup.bound(db) == {"e": single, **dict.fromkeys("adf", triple)}


def test_counts_of_instances_follow_the_groups_of_each_node(db: Database) -> None:
    node_ids = [gpu_setup.node(db, gpus=cards(groups, groups)) for groups in ("0123", "0011", "0000")]
    stored = [inventory_form(gpus.of_node(db, node_id).inventory()) for node_id in node_ids]
    table = GpuTable.of([inventory_of(form) for form in stored])

    assert table.fitting(GpuRequest(1)).tolist() == [4, 2, 1]
    assert table.fitting(GpuRequest(2)).tolist() == [2, 2, 1]


def test_group_that_is_split_already_stays_so(db: Database) -> None:
    node_id = gpu_setup.node(db, "old", gpus=cards("012"))
    first = fleet_setup.admitted(db, ask(node_id))
    second = fleet_setup.admitted(db, ask(node_id))

    fleet_setup.publish(db, "old", cpus=1000, gpus=cards("000"))

    assert [list(gpus.held_by(db, holder, node_id)) for holder in (first, second)] == [["a"], ["b"]]
    assert isinstance(fleet_setup.admit(db, ask(node_id)), Refused)
    found = Stock(gpus=gpus.of_node(db, node_id).inventory()).overdraw([GpuRequest(1).as_need(("c",))])
    assert uuids_of(found) == ("c",)
    fleet_setup.assert_exact(db)


def test_repair_binds_a_card_of_the_instances_own_group(db: Database) -> None:
    node_id = gpu_setup.node(db, gpus=cards("0011"))
    fleet_setup.admitted(db, ask(node_id))
    fleet_setup.admitted(db, ask(node_id, 2))
    before = gpu_setup.bound(db)
    fleet_setup.execute(db, "UPDATE node_gpus SET bound_to = NULL WHERE uuid = 'd'")
    lease = leases.acquire(db, "reconciler", "test", 600)
    assert lease is not None

    reconcile(db, lease, fleet_setup.PLAIN)

    assert gpu_setup.bound(db) == before


def test_refusal_names_the_group(db: Database) -> None:
    fleet_setup.register(db, "host", backend="simulated")
    fleet_setup.publish(db, "host", **placement_setup.ROOM, gpus=cards("00"))

    assert isinstance(create(db), Created)
    assert "IOMMU group" in str(placement_setup.refused(create(db)))


def test_libvirt_node_gives_slices_only_to_external_instances(db: Database) -> None:
    fleet_setup.register(db, "host", backend="libvirt", mig_profiles={"1g.10gb": 1})
    fleet_setup.register(db, "plain", backend="libvirt")
    for name in ("host", "plain"):
        fleet_setup.publish(db, name, **placement_setup.ROOM)

    assert "slices only to external instances" in str(placement_setup.refused(create(db, gpu_profile="1g.10gb")))
    assert isinstance(create(db, gpu_profile="1g.10gb", external=True), Created)


def test_placement_tells_nodes_and_namespaces_apart_by_their_kept_cards() -> None:
    forms = [{"gpus": [{"uuid": "a", "kept_for": owner}]} for owner in ("", "shop", "lab")]
    table = GpuTable.of([inventory_of(inventory_form(inventory_of(form))) for form in forms])

    free = {namespace: table.free(GpuRequest(1, namespace=namespace)).tolist() for namespace in ("shop", "lab", None)}

    assert free == {"shop": [1, 1, 0], "lab": [1, 0, 1], None: [1, 1, 1]}
