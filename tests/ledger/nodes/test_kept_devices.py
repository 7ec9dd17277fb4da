"""A device goes to another namespace only after its release."""

from dataclasses import replace

import pytest

from fleet.ledger.nodes import kept_devices, samples, supplies
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.capacity.admission import Admitted, Stage
from fleet.model.capacity.supply import UNKNOWN_NAMESPACE, Need
from fleet.model.errors import Conflict, NotFound
from fleet.model.hardware.hardware import DeviceGroup, HardwareOffer, PciDevice, is_device
from fleet.model.nodes.sample import SampleIn
from tests.support.ledger import fleet_setup

FIRST = "0000:3b:00.0"
SECOND = "0000:3c:00.0"
RENUMBERED = "0000:4b:00.0"


def offer(db, *addresses, name="nvme"):
    groups = tuple(DeviceGroup(name, (PciDevice(address, "144d:a808"),)) for address in addresses)
    sample = SampleIn("n1", fleet_setup.figures(cpus=8), hardware=HardwareOffer(groups=groups))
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
    samples.remove_node(db, "n1")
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
