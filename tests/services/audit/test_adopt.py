"""Guests after a database loss: what their instances get back from the domains, and what they can still do."""

from dataclasses import replace
from typing import Any

import pytest

from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.records import images
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.image import Firmware, Image, ImageFile, ImageFormat
from fleet.model.nodes.abilities import Abilities
from fleet.services.audit import domain_audit, ledger_rebuild
from fleet.services.disk_snapshots.rebuild import rebuild
from fleet.services.operations.node import guests
from fleet.services.tasks import evacuate
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import store_of, taken
from tests.support.rigs.domains import foreign, put
from tests.support.rigs.operation_steps import forked
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
SHA256 = "a" * 64


@pytest.fixture
def created(monkeypatch: pytest.MonkeyPatch) -> list[DomainSpec]:
    """The definitions that the workers get."""
    specs = []
    create = SimulatedHypervisor.create

    def recording(driver: SimulatedHypervisor, spec: DomainSpec, *further: Any) -> None:
        specs.append(spec)
        create(driver, spec, *further)

    monkeypatch.setattr(SimulatedHypervisor, "create", recording)
    return specs


def add_image(site: Outage, sha256: str = SHA256, **fields: Any) -> Image:
    usual = {"name": "debian", "format": ImageFormat.QCOW2, "arch": "amd64", "min_disk_gb": 1}
    return images.add(
        site.db, Image(id=site.context.new_uuid(), file=ImageFile(sha256, 1), **(usual | fields)), by=FLEET
    )


def rebuilt_guest(site: Outage, **marks: Any) -> dict[str, Any]:
    """Return the row that the rebuild prints for a domain of the image `debian` on n1, which has a real worker."""
    request = {"namespace": "system", "image": "debian"}
    domain = replace(foreign("web"), owned=True, disk_gb=2, request=request, **marks)
    put(site, "n1", domain)
    guests.report_worker(site.as_node("n1").scope, "n1", Abilities(version="1", features=("snapshots", "uefi")))
    audit = domain_audit.audit(site.context)
    # A simulated node does not store these marks.
    found = [replace(difference, domain=domain) for difference in audit.differences]
    (row,) = ledger_rebuild.rebuild(site.context, replace(audit, differences=found), "test", dry_run=False)
    return row


@pytest.mark.parametrize(
    ("image", "is_linked"),
    [
        ({"firmware": Firmware.UEFI}, True),
        ({"firmware": Firmware.UEFI, "min_disk_gb": 3}, False),
        ({"firmware": Firmware.BIOS}, False),
        ({"name": "another"}, False),
    ],
)
def test_disk_from_a_snapshot_works_with_or_without_its_image(site: Outage, created, image, is_linked) -> None:
    added = add_image(site, **image)
    row = rebuilt_guest(site, own_disk=True, has_uefi=True)

    assert (site.instance(row["uuid"]).image_id == added.id) is is_linked
    assert site.instance(row["uuid"]).image == "debian"
    assert ("its disk needs none" in row["note"]) is not is_linked
    assert taken(site, row["uuid"]).firmware is Firmware.UEFI
    assert site.carry_out(forked(site, row["uuid"]).operation_id) == "done"
    assert [(spec.own_disk, spec.firmware, spec.needed_image) for spec in created] == [(True, Firmware.UEFI, None)]


def test_disk_from_a_snapshot_is_not_rebuilt_without_its_image(site: Outage) -> None:
    rebuilt_guest(site, own_disk=True)
    site.kill("n1")

    (move,) = evacuate.preview(site.context, "n1", rebuild=True, ask_worker=False).moves

    assert move.details["action"] == "lost"
    assert "rebuilt without image debian" in move.why


def test_disk_from_a_snapshot_gets_its_image_back(site: Outage) -> None:
    uuid = rebuilt_guest(site, own_disk=True)["uuid"]
    added = add_image(site)
    audit = domain_audit.audit(site.context)
    (domain,) = audit.domains_without_image["n1"]
    marked = replace(domain, own_disk=True, request={"image": "debian"})

    (row,) = ledger_rebuild.rebuild(
        site.context, replace(audit, domains_without_image={"n1": [marked]}), "", dry_run=False
    )

    assert (row["note"], site.instance(uuid).image_id) == ("its image is registered again", added.id)
    assert images.unlinked_instances(site.db) == {}


def test_guest_gets_the_image_that_its_snapshot_brings_back(site: Outage) -> None:
    kernel = add_image(site, format=ImageFormat.KERNEL, initrd=ImageFile("b" * 64, 1))
    (uuid,) = site.fill(1, image="debian")
    taken(site, uuid)
    for table in ("disk_snapshots", "images"):
        execute(site.db, f"DELETE FROM {table}")
    list(rebuild(site.db, store_of(site), "test", dry_run=False))

    row = rebuilt_guest(site, image_sha256=SHA256)

    assert (site.instance(row["uuid"]).image_id, row["note"]) == (kernel.id, "")


def test_guest_keeps_its_firmware_if_its_image_is_added_with_another(site: Outage, created) -> None:
    add_image(site, firmware=Firmware.UEFI)
    uuid = rebuilt_guest(site, image_sha256=SHA256)["uuid"]
    site.as_node("n1").call(guests.report_facts, site.instance(uuid).node_id, uuid, GuestInfo(machine="pc-q35-7.2"))

    assert site.carry_out(forked(site, uuid).operation_id) == "done"
    assert [spec.firmware for spec in created] == [Firmware.BIOS]


def test_image_that_is_added_after_the_rebuild_is_linked_by_the_next(site: Outage) -> None:
    def results(*, dry_run: bool = False) -> list[str]:
        audit = domain_audit.audit(site.context)
        return [row["result"] for row in ledger_rebuild.rebuild(site.context, audit, "test", dry_run=dry_run)]

    uuid = rebuilt_guest(site, image_sha256=SHA256)["uuid"]
    add_image(site, sha256="b" * 64)
    assert results() == ["unchanged"]
    images.remove(site.db, "debian", by=FLEET)
    image = add_image(site)
    assert results(dry_run=True) == ["would restore"]
    assert site.instance(uuid).image_id is None

    assert results() == ["restored"]

    assert taken(site, uuid).image_id == image.id
    assert results() == []
