"""The request for new UEFI variables. `tests/hypervisor/libvirt/boot/test_firmware_change.py` has real guests."""

from dataclasses import replace

import pytest

from fleet.ledger import updates
from fleet.ledger.records import images
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict, InvalidRequest
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.model.lifecycle import OperationKind
from fleet.model.request import InstanceRequest
from fleet.services.operations.changes.update import OTHER_LOADER, SEALED_SECRETS
from fleet.services.operations.creation.recreate import recreate
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.node import guests
from fleet.services.operations.power.power import change_power
from fleet.services.operations.power.rescue import rescue_instance
from fleet.services.operations.snapshots.restore import restore_instance
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import taken
from tests.support.services.rescue_setup import rescue_image
from tests.support.services.update_setup import history, update

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
UEFI = {"firmware": "uefi"}
SECURE = {"firmware": "secure"}


def power(site, uuid, *kinds):
    for kind in kinds:
        change_power(site.context, uuid, None, OperationKind(kind), by=FLEET)
        site.work()


def reset_id(site, uuid):
    return site.instance(uuid).request.get("variables_reset")


def resets(site, uuid):
    return len(history(site.db, uuid, updates.VARIABLES_RESET))


@pytest.mark.parametrize("hardware", [{}, UEFI])
def test_change_to_secure_needs_the_reset_which_happens_once(site, hardware):
    (uuid,) = site.fill(1, virtual_hardware=hardware)
    with pytest.raises(InvalidRequest, match="--reset-variables"):
        update(site.context, uuid, virtual_hardware=SECURE)

    update(site.context, uuid, virtual_hardware=SECURE, reset_variables=True)
    update(site.context, uuid, virtual_hardware={"tablet": True})
    site.work()
    assert (bool(reset_id(site, uuid)), resets(site, uuid)) == (True, 0)
    with pytest.raises(InvalidRequest, match="--reset-variables"):
        update(site.context, uuid, reset_variables=False)

    power(site, uuid, "reboot", "stop", "start")
    assert (reset_id(site, uuid), resets(site, uuid)) == (None, 1)


def test_change_of_mind_costs_no_variables(site):
    plain, secure = (site.fill(1, virtual_hardware=hardware)[0] for hardware in (UEFI, SECURE))
    update(site.context, plain, virtual_hardware=SECURE, reset_variables=True)
    update(site.context, secure, virtual_hardware=UEFI)

    update(site.context, plain, virtual_hardware=UEFI)
    update(site.context, secure, virtual_hardware=SECURE)
    assert [reset_id(site, plain), reset_id(site, secure)] == [None, None]

    update(site.context, secure, reset_variables=True)
    update(site.context, secure, reset_variables=False)
    assert reset_id(site, secure) is None


def test_late_or_foreign_confirmation_ends_no_request(site):
    (uuid,) = site.fill(1, virtual_hardware=UEFI)
    update(site.context, uuid, reset_variables=True)
    first = reset_id(site, uuid)
    update(site.context, uuid, reset_variables=True)
    second = reset_id(site, uuid)

    site.as_node("n1").call(guests.confirm_reset, uuid, first)
    site.as_node("n2").call(guests.confirm_reset, uuid, second)

    assert reset_id(site, uuid) == second != first


def test_variables_of_a_snapshot_are_never_reset(site):
    (uuid,) = site.fill(1, virtual_hardware=UEFI)
    update(site.context, uuid, virtual_hardware=SECURE, reset_variables=True)
    snapshot = taken(site, uuid, "before")
    power(site, uuid, "stop")

    restore_instance(site.context, uuid, None, "before", by=FLEET)
    site.work()
    power(site, uuid, "start")
    assert (site.instance(uuid).virtual_hardware.firmware, reset_id(site, uuid), resets(site, uuid)) == (
        "uefi",
        None,
        0,
    )

    delete_instance(site.context, uuid, None, by=FLEET)
    site.work()
    again = recreate(site.context, snapshot, may_name_addresses=True, by=FLEET).created
    assert (site.instance(again.uuid).virtual_hardware.firmware, reset_id(site, again.uuid)) == ("uefi", None)


@pytest.mark.parametrize(("hardware", "is_warned"), [({}, True), ({"firmware": "bios"}, True), (UEFI, False)])
def test_change_from_bios_warns_of_the_loader(site, hardware, is_warned):
    (uuid,) = site.fill(1, virtual_hardware=hardware)

    warnings = update(site.context, uuid, virtual_hardware=SECURE, reset_variables=True).warnings

    assert (OTHER_LOADER.format("bios") in warnings) is is_warned


def test_reset_is_refused_for_bios_and_for_a_protected_guest(site):
    (bios,) = site.fill(1)
    (sealed,) = site.fill(1, virtual_hardware=UEFI | {"tpm": True})
    update(site.context, sealed, protected=True)

    with pytest.raises(InvalidRequest, match="uses no UEFI variables"):
        update(site.context, bios, reset_variables=True)
    with pytest.raises(Conflict, match="protected"):
        update(site.context, sealed, reset_variables=True)
    assert SEALED_SECRETS in update(site.context, sealed, reset_variables=True, protected=False).warnings
    with pytest.raises(ValueError, match="only fleet sets"):
        InstanceRequest(cpus=1, memory_mb=1, disk_gb=1, variables_reset="mine")


def add_image(site, name, **fields):
    image = Image(id=name, name=name, format=ImageFormat.RAW, arch="amd64", min_disk_gb=0, file=ImageFile("0" * 64, 1))
    images.add(site.db, replace(image, **fields), by=FLEET)


def test_secure_guest_gets_no_system_that_the_firmware_cannot_check(site):
    add_image(site, "kernel", format=ImageFormat.KERNEL)
    (direct,) = site.fill(1, image="kernel")
    (secure,) = site.fill(1, virtual_hardware=SECURE)
    power(site, secure, "stop")

    with pytest.raises(InvalidRequest, match="cannot check a kernel"):
        site.create("new", image="kernel", virtual_hardware=SECURE)
    with pytest.raises(InvalidRequest, match="cannot check a kernel"):
        update(site.context, direct, virtual_hardware=SECURE, reset_variables=True)
    for image in ("kernel", rescue_image(site.db)):
        with pytest.raises(InvalidRequest, match="has Secure Boot too"):
            rescue_instance(site.context, secure, None, image, by=FLEET)
