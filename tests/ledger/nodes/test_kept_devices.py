"""A device goes to another namespace only after its release."""

from dataclasses import replace

import pytest

from fleet.ledger.capacity import gpus
from fleet.ledger.nodes import kept_devices, node_registry, samples, supplies
from fleet.ledger.nodes.gpu_refresh import GpuListing
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted, Stage
from fleet.model.capacity.stock import Stock
from fleet.model.capacity.supply import UNKNOWN_NAMESPACE, Need
from fleet.model.errors import Conflict, NotFound
from fleet.model.hardware.gpu_inventory import uuids_of
from fleet.model.hardware.hardware import DeviceGroup, HardwareOffer, PciDevice, is_device
from fleet.model.nodes.sample import SampleIn
from tests.support.ledger import fleet_setup, gpu_setup
from tests.support.ledger.gpu_setup import card

FIRST = "0000:3b:00.0"
SECOND = "0000:3c:00.0"
RENUMBERED = "0000:4b:00.0"


def offer(db, *addresses, name="nvme", node="n1", serials=()):
    groups = tuple(DeviceGroup(name, (PciDevice(address, "144d:a808"),)) for address in addresses)
    sample = SampleIn(node, fleet_setup.figures(cpus=8), hardware=HardwareOffer(groups=groups, serials=dict(serials)))
    samples.publish(db, [sample], cluster_config.load(db))


@pytest.fixture
def node_id(db):
    for namespace in ("shop", "lab"):
        namespaces.ensure(db, namespace)
    node_id = fleet_setup.register(db, "n1", backend="libvirt")
    offer(db, FIRST)
    return node_id


def ask(node_id, namespace, name="nvme"):
    return replace(fleet_setup.ask(node_id, resources=(Need(name, 1),)), namespace=namespace)


def use_once(db, node_id, namespace):
    fleet_setup.delete(db, fleet_setup.admitted(db, ask(node_id, namespace)))


def marks(db, node_id):
    offered = [supply for supply in supplies.of_nodes(db, [node_id])[node_id] if is_device(supply) and supply.total]
    return {min(DeviceGroup.of(supply).addresses): supply.kept_for for supply in offered}


def test_only_its_last_namespace_gets_a_device_until_the_release(db, node_id):
    use_once(db, node_id, "shop")
    offer(db, FIRST)

    assert fleet_setup.admit(db, ask(node_id, "lab")).failing_stage is Stage.RESOURCES
    use_once(db, node_id, "shop")
    for _ in range(2):
        kept_devices.release(db, node_id, "n1", [FIRST], by="ann")

    assert isinstance(fleet_setup.admit(db, ask(node_id, "lab")), Admitted)
    assert marks(db, node_id) == {FIRST: "lab"}
    assert len(fleet_setup.events_of(db, "device released")) == 1
    fleet_setup.assert_exact(db)


def test_release_of_a_device_in_use_or_of_an_unknown_one_changes_nothing(db, node_id):
    fleet_setup.admitted(db, ask(node_id, "shop"))

    with pytest.raises(Conflict, match=FIRST):
        kept_devices.release(db, node_id, "n1", [FIRST], by="ann")
    with pytest.raises(NotFound, match=SECOND):
        kept_devices.release(db, node_id, "n1", [FIRST, SECOND], by="ann")

    assert marks(db, node_id) == {FIRST: "shop"}


def test_mark_outlasts_a_withdrawal_a_new_name_and_the_removal_of_its_node(db, node_id):
    use_once(db, node_id, "shop")

    offer(db)
    offer(db, FIRST, SECOND, name="ssd")
    assert marks(db, node_id) == {FIRST: "shop", SECOND: ""}
    samples.remove_node(db, "n1", by=FLEET)
    fleet_setup.register(db, "n1", backend="libvirt")
    offer(db, FIRST, SECOND)
    assert marks(db, node_id) == {FIRST: "shop", SECOND: ""}

    kept_devices.release(db, node_id, "n1", [FIRST], by="ann")
    offer(db, FIRST, name="ssd")
    assert marks(db, node_id) == {FIRST: ""}


@pytest.mark.parametrize(("users", "mark"), [(["shop"], "shop"), (["shop", "lab"], UNKNOWN_NAMESPACE)])
def test_renumbered_device_inherits_from_the_vanished_ones_of_its_kind(db, node_id, users, mark):
    offer(db, FIRST, SECOND)
    for namespace in users:
        use_once(db, node_id, namespace)

    offer(db, RENUMBERED)

    assert marks(db, node_id) == {RENUMBERED: mark}


def test_after_a_restore_no_namespace_gets_a_device(db, node_id):
    use_once(db, node_id, "shop")

    kept_devices.forget_namespaces(db)

    assert fleet_setup.admit(db, ask(node_id, "shop")).failing_stage is Stage.RESOURCES


def test_disks_that_swap_slots_go_to_no_namespace(db, node_id):
    offer(db, FIRST, SECOND, serials={FIRST: "S1", SECOND: "S2"})
    use_once(db, node_id, "shop")
    offer(db, FIRST, SECOND)  # a guest's disk shows no serial number
    offer(db, FIRST, serials={FIRST: "S1"})
    assert marks(db, node_id) == {FIRST: "shop"}

    offer(db, FIRST, serials={FIRST: "S2"})
    offer(db, FIRST, SECOND, serials={FIRST: "S2", SECOND: "S1"})
    assert marks(db, node_id) == {FIRST: UNKNOWN_NAMESPACE, SECOND: UNKNOWN_NAMESPACE}

    kept_devices.release(db, node_id, "n1", [FIRST], by="ann")
    offer(db, FIRST, SECOND, serials={FIRST: "S2", SECOND: "S1"})
    assert marks(db, node_id) == {FIRST: "", SECOND: UNKNOWN_NAMESPACE}


def test_disk_takes_its_mark_to_another_node(db, node_id):
    offer(db, FIRST, serials={FIRST: "S1"})
    use_once(db, node_id, "shop")
    other_id = fleet_setup.register(db, "n2", backend="libvirt")

    offer(db, FIRST, SECOND, node="n2", serials={FIRST: "S2", SECOND: "S1"})

    assert marks(db, other_id) == {FIRST: "", SECOND: "shop"}


def list_cards(db, *cards, node="n1"):
    samples.set_gpus(db, node, GpuListing(cards=cards, slices=(), by=FLEET))


def ask_card(node_id, namespace, **more):
    return gpu_setup.ask(node_id, namespace=namespace, **more)


def use_card_once(db, node_id, namespace, **more):
    fleet_setup.delete(db, fleet_setup.admitted(db, ask_card(node_id, namespace, **more)))


def card_marks(db, node_id):
    return {unit.uuid: unit.kept_for for unit in gpus.of_node(db, node_id).units if not unit.missing}


@pytest.mark.parametrize("name", ["gpu-A", RENUMBERED])
def test_only_its_last_namespace_gets_a_gpu_until_the_release(db, node_id, name):
    listed = card("GPU-a", details={"pci_bus_id": RENUMBERED})
    list_cards(db, listed)
    holder = fleet_setup.admitted(db, ask_card(node_id, "shop"))
    with pytest.raises(Conflict, match="GPU-a"):
        kept_devices.release(db, node_id, "n1", [name], by="ann")
    fleet_setup.delete(db, holder)
    list_cards(db, listed)

    assert fleet_setup.admit(db, ask_card(node_id, "lab")).failing_stage is Stage.GPU
    use_card_once(db, node_id, "shop")
    for _ in range(2):
        kept_devices.release(db, node_id, "n1", [name], by="ann")

    assert isinstance(fleet_setup.admit(db, ask_card(node_id, "lab")), Admitted)
    assert card_marks(db, node_id) == {"GPU-a": "lab"}
    assert len(fleet_setup.events_of(db, "device released")) == 1
    assert len(fleet_setup.events_of(db, "gpu inventory changed")) == 1
    fleet_setup.assert_exact(db)


def test_whole_iommu_group_of_a_gpu_is_kept_and_released(db, node_id):
    list_cards(db, *(card(uuid, details={"iommu_group": group}) for uuid, group in zip("abcd", "0011", strict=True)))

    use_card_once(db, node_id, "shop")
    use_card_once(db, node_id, "lab")
    assert card_marks(db, node_id) == {"a": "shop", "b": "shop", "c": "lab", "d": "lab"}

    kept_devices.release(db, node_id, "n1", ["b"], by="ann")
    assert card_marks(db, node_id) == {"a": "", "b": "", "c": "lab", "d": "lab"}


def test_kept_gpus_use_up_no_declared_count(db):
    namespaces.ensure(db, "shop")
    namespaces.ensure(db, "lab")
    node_id = gpu_setup.node(db, gpus=[card("a"), card("b")], gpu_count=1)

    use_card_once(db, node_id, "shop")

    assert fleet_setup.admit(db, ask_card(node_id, "lab")).gpu_uuids == ("b",)


@pytest.mark.parametrize("kind", ["counted cards", "slices"])
def test_gpus_that_are_not_passed_through_are_not_kept(db, node_id, kind):
    profile = gpu_setup.node_with(db, "n2", kind, count=1).get("gpu_profile", "")
    other_id = node_registry.get(db, "n2").node_id

    use_card_once(db, other_id, "shop", profile=profile)

    assert isinstance(fleet_setup.admit(db, ask_card(other_id, "lab", profile=profile)), Admitted)


def test_mark_of_a_gpu_outlasts_its_absence_the_removal_of_its_node_and_a_move(db, node_id):
    list_cards(db, card("a"), card("b"))
    use_card_once(db, node_id, "shop")

    list_cards(db)
    fleet_setup.execute(db, "UPDATE node_gpus SET updated_at = 0")
    list_cards(db, card("c"))
    samples.remove_node(db, "n1", by=FLEET)
    other_id = gpu_setup.node(db, gpus=[card("a"), card("b"), card("c")])

    assert card_marks(db, other_id) == {"a": "shop", "b": "", "c": ""}
    fleet_setup.assert_exact(db)


def test_mark_stays_at_its_address_when_a_device_is_listed_in_another_way(db, node_id):
    use_once(db, node_id, "shop")
    offer(db)
    list_cards(db, card("a", details={"pci_bus_id": FIRST}), card("b", details={"pci_bus_id": SECOND}))
    use_card_once(db, node_id, "lab")

    list_cards(db, card("c", details={"pci_bus_id": FIRST}), card("d", details={"pci_bus_id": SECOND}))
    assert card_marks(db, node_id) == {"c": "shop", "d": "lab"}
    list_cards(db)
    offer(db, SECOND)
    assert marks(db, node_id) == {SECOND: "lab"}


def test_cards_that_replace_a_count_are_kept_for_their_holders(db, node_id):
    other_id = gpu_setup.node(db, "n2", gpu_count=2)
    fleet_setup.admitted(db, ask_card(other_id, "shop"))

    list_cards(db, card("a"), card("b"), node="n2")

    assert card_marks(db, other_id) == {"a": "shop", "b": ""}


def test_after_a_restore_only_a_domain_that_has_a_gpu_gets_it(db, node_id):
    list_cards(db, card("a"))

    kept_devices.forget_namespaces(db)

    assert fleet_setup.admit(db, ask_card(node_id, "shop")).failing_stage is Stage.GPU
    growth = replace(fleet_setup.plan_of(ask_card(node_id, "shop")).growth, gpu_uuids=("a",))
    assert uuids_of(Stock(gpus=gpus.of_node(db, node_id).inventory()).fit(growth.needs)) == ("a",)
