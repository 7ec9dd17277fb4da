"""CD-ROMs from their routes to a simulated node. `tests/overlap` has the changes that other work interrupts."""

import pytest

from fleet.agent.engine.dispatch import carry_out
from fleet.hypervisor.simulated.state import read_state
from fleet.ledger.records import images, instances, operations
from fleet.model.access.actor import FLEET
from fleet.model.operations.progress import never, no_progress
from fleet.services.operations.boot.missing_cdroms import MISSING
from fleet.services.operations.engine.cancel import cancel
from tests.support.ledger import fleet_setup
from tests.support.rigs.disk_setup import TwoNodes
from tests.support.services.cdrom_setup import without_downloads
from tests.support.services.rescue_setup import rescue_image
from tests.support.services.update_setup import history
from tests.support.storage.iso_files import add_iso


@pytest.fixture
def plain(db, tmp_path):
    site = TwoNodes(db, tmp_path)
    add_iso(db, "installer")
    add_iso(db, "drivers")
    with site.client:
        yield site


@pytest.fixture
def site(plain):
    """Its guest runs with `installer` in drive 1."""
    finish(plain, "PUT", "/cdroms/1", image="installer")
    finish(plain, "POST", "/reboot")
    return plain


def work(site):
    for _ in range(3):  # an operation may wake its guest first, or go to another node
        for operation in operations.unfinished(site.db, site.uuid):
            carry_out(site.worker, operation.uuid)


def finish(site, method, path, **body):
    accepted = site.call(method, path, **body)
    work(site)
    return operations.get(site.db, accepted["operation_id"])


def cdroms(site):
    """Return those of the ledger, and those of the domain."""
    instance = instances.get(site.db, site.uuid)
    return list(instance.cdroms), read_state(site.drivers[instance.node].path).cdroms.get(site.uuid)


def test_guest_without_drives_gets_them_at_its_reboot(plain):
    accepted = plain.call("PUT", "/cdroms/2", image="drivers")
    assert "next start" in accepted["warnings"][0]
    assert plain.call("PUT", "/cdroms/2", image="drivers")["operation_id"] == accepted["operation_id"]
    work(plain)

    assert operations.get(plain.db, accepted["operation_id"]).step == "next_start"
    assert cdroms(plain) == (["", "drivers"], None)
    assert plain.call("GET", "", 200)["virtual_hardware"]["drives"]
    finish(plain, "POST", "/reboot")
    assert cdroms(plain) == (["", "drivers"], ["", "drivers"])


def test_running_guest_changes_its_cdroms_at_once(site):
    assert finish(site, "PUT", "/cdroms/2", image="drivers").step == ""
    finish(site, "DELETE", "/cdroms/1")

    assert cdroms(site) == (["", "drivers"], ["", "drivers"])
    assert site.drivers["small"].read_record(site.uuid).request["cdroms"] == ["", "drivers"]
    assert images.remove(site.db, "installer", by=FLEET)


def test_sleeping_guest_wakes_for_the_change(site):
    site.drivers["small"].save(site.uuid, no_progress, never)
    fleet_setup.execute(site.db, "UPDATE instances SET state = 'stopped', sleeping = 1")
    assert "stop" in site.call("POST", "/start", 409, boot="cdrom")["detail"]

    finish(site, "PUT", "/cdroms/1", image="drivers")

    assert instances.get(site.db, site.uuid).shown_state == "running"
    assert cdroms(site) == (["drivers"], ["drivers"])


def test_eject_gives_no_guest_drives(plain):
    assert plain.call("DELETE", "/cdroms/1", 200)["operation_id"] is None
    assert not plain.call("GET", "", 200)["virtual_hardware"]["drives"]


@pytest.mark.parametrize(
    ("drive", "image", "problem"),
    [(1, "tools", "not an ISO"), (1, "instaler", "installer"), (0, "drivers", "drive"), (3, "drivers", "drive")],
)
def test_invalid_insert_changes_nothing(plain, drive, image, problem):
    rescue_image(plain.db)

    assert problem in plain.call("PUT", f"/cdroms/{drive}", 400, image=image)["detail"]
    assert operations.unfinished(plain.db, plain.uuid) == []


def test_failed_insert_keeps_the_old_cdrom_and_frees_the_new_one(site):
    with without_downloads():
        failed = finish(site, "PUT", "/cdroms/1", image="drivers")

    assert (failed.state, failed.error) == ("failed", "it is not there any more")
    assert cdroms(site) == (["installer"], ["installer"])
    assert images.remove(site.db, "drivers", by=FLEET)


def test_missing_cdrom_fails_the_boot_from_it_but_no_other_start(site):
    finish(site, "POST", "/stop")

    with without_downloads():
        assert finish(site, "POST", "/start", boot="cdrom").state == "failed"
        assert cdroms(site) == (["installer"], ["installer"])
        assert finish(site, "POST", "/start").state == "done"

    assert cdroms(site) == ([], [])
    assert len(history(site.db, site.uuid, MISSING)) == 1


def test_boot_from_the_cdrom_needs_a_stopped_guest_with_a_cdrom(site):
    assert "only a stopped instance" in site.call("POST", "/start", 409, boot="cdrom")["detail"]
    site.call("POST", "/stop")
    site.call("DELETE", "/cdroms/1")
    assert "no CD-ROM in drive 1" in site.call("POST", "/start", 409, boot="cdrom")["detail"]
    site.call("PUT", "/cdroms/1", image="drivers")

    accepted = site.call("POST", "/start", boot="cdrom")

    assert site.call("POST", "/start", boot="cdrom")["operation_id"] == accepted["operation_id"]
    work(site)
    assert operations.get(site.db, accepted["operation_id"]).state == "done"


def test_boot_from_the_cdrom_fails_if_the_stop_before_it_was_cancelled(site):
    stop = site.call("POST", "/stop")
    start = site.call("POST", "/start", boot="cdrom")
    cancel(site.ctx, operations.get(site.db, stop["operation_id"]), by=FLEET)
    work(site)

    assert "only a stopped one" in operations.get(site.db, start["operation_id"]).error
    assert instances.get(site.db, site.uuid).shown_state == "running"
