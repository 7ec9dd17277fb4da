"""A disk that was installed from a CD-ROM: nothing replaces it, and its guest stays the same machine."""

from dataclasses import replace

import pytest

from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.records import images, operations
from fleet.ledger.updates import take_record
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict, InvalidRequest
from fleet.model.image import Firmware
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import KEEP_DISKS
from fleet.services.audit import domain_audit, ledger_rebuild
from fleet.services.operations.creation.recreate import recreate
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine.definition import record_of
from fleet.services.revival.revival import Order, revive_guests
from fleet.services.tasks import steps
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import taken
from tests.support.rigs.domains import ledger_state, put
from tests.support.rigs.operation_steps import forked
from tests.support.rigs.pool_files import PoolFiles
from tests.support.rigs.sites import OTHERS
from tests.support.storage.iso_files import add_iso

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
BOX = {"cdroms": ["installer"]}
HARDWARE = {"firmware": "uefi", "seed": False, "tablet": True, "drives": True}
REFUSES = {"failures": {"create": {"probability": 1.0, "fault": "refused", "transient": False}}}


class Died(BaseException):
    pass


@pytest.fixture(autouse=True)
def installer(site):
    return add_iso(site.db, firmware=Firmware.UEFI)


@pytest.fixture
def specs(monkeypatch):
    """The definitions that the workers get."""
    seen = []
    simulated = SimulatedHypervisor.create

    def create(driver, spec, *further):
        seen.append(spec)
        simulated(driver, spec, *further)

    monkeypatch.setattr(SimulatedHypervisor, "create", create)
    return seen


def accepted(site):
    site.schedule("cordoned", *OTHERS)
    made = site.create(**BOX)
    site.schedule("enabled", *OTHERS)
    site.context.views.refresh()
    return made


def kill_worker(site, operation_id, point):
    def die(reached):
        if reached == point:
            raise Died

    with pytest.raises(Died):
        site.carry_out(operation_id, fault=die)
    execute(site.db, "UPDATE operations SET lease_expires_at = 0 WHERE state = 'running'")


def test_evacuation_restores_it_but_never_rebuilds_it(site, specs):
    (uuid,) = site.fill(1, **BOX)
    taken(site, uuid)

    (move,) = site.run(site.evacuate(rebuild=True)).moves
    assert "installed from a CD-ROM" in move.why
    assert ledger_state(site, uuid) == ("lost", "n1", 1)

    site.run(site.evacuate(restore=True))
    assert site.instance(uuid).state == "running"
    assert (specs[-1].own_disk, specs[-1].firmware) == (True, Firmware.UEFI)


@pytest.mark.parametrize(
    ("point", "state"), [("worker_before_hypervisor_create", "running"), ("worker_after_hypervisor_create", "lost")]
)
def test_unfinished_create_moves_only_before_its_guest_may_have_run(site, point, state):
    made = accepted(site)
    kill_worker(site, made.operation_id, point)

    site.run(site.evacuate(rebuild=True))

    assert site.instance(made.uuid).state == state


def test_unreported_guest_restarts_from_its_shared_disk(site, specs):
    files = PoolFiles(site, n1={"default": "nfs"}, n3={"default": "nfs"})
    made = accepted(site)
    kill_worker(site, made.operation_id, "worker_after_hypervisor_create")
    files.contents["nfs", "root"] = "installed"

    site.run(site.evacuate())

    assert ledger_state(site, made.uuid) == ("running", "n3", 1)
    assert (files.contents, specs[-1].reuses_disk) == ({("nfs", "root"): "installed"}, True)


def test_guest_that_an_evacuation_may_have_booted_keeps_that_disk(site):
    made = accepted(site)
    task = site.step(site.evacuate())
    (move,) = task.moves
    kill_worker(site, move.operation_id, "worker_after_hypervisor_evacuate")
    steps.cancel(site.context, task.id, by=FLEET)
    site.run(site.evacuate(move.destination))

    site.run(site.evacuate())

    assert (site.instance(made.uuid).state, site.homes(made.uuid)) == ("lost", [move.destination])
    clean_ups = [queued for queued in operations.listing(site.db, 99) if queued.kind is OperationKind.CLEAN]
    assert [clean_up.step for clean_up in clean_ups] == [KEEP_DISKS]


def test_failed_first_attempt_goes_to_another_node(site):
    made = accepted(site)
    site.set_faults("n1", REFUSES)

    assert site.carry_out(made.operation_id) == "redirected"


def test_later_attempt_stays_and_keeps_the_disk(site, specs):
    made = accepted(site)
    kill_worker(site, made.operation_id, "worker_after_hypervisor_create")
    site.driver("n1").delete(made.uuid, keep_disks=True)  # a domain that was not defined yet ends with its guest
    site.set_faults("n1", REFUSES)

    assert site.carry_out(made.operation_id) == "failed"

    assert site.instance(made.uuid).node == "n1"
    assert [len(spec.disks_with_data) for spec in specs] == [0, 1]


def test_revival_needs_a_snapshot(site):
    (uuid,) = site.fill(1, **BOX)
    site.driver("n1").delete(uuid)

    (revival,) = revive_guests(site.context, Order(uuids=[uuid], rebuild=True, by=FLEET))

    assert revival.state == "blocked"
    assert "nothing can rebuild it" in revival.note


def test_fork_copy_and_recreated_guest_get_its_hardware(site, specs, installer):
    (uuid,) = site.fill(1, **BOX)
    snapshot = taken(site, uuid, "installed")
    with pytest.raises(InvalidRequest, match="boots with uefi"):
        site.create(snapshot="installed", virtual_hardware={"firmware": "bios"})

    fork = forked(site, uuid)
    site.work()
    copy = site.create("copy", snapshot="installed")
    delete_instance(site.context, uuid, None, by=FLEET)
    site.work()
    again = recreate(site.context, snapshot, may_name_addresses=True, by=FLEET).created
    site.work()

    by_uuid = {spec.uuid: spec for spec in specs}
    for made, cdroms in ((fork, (installer,)), (copy, ()), (again, (installer,))):
        spec = by_uuid[made.uuid]
        assert (spec.virtual_hardware.stored(), spec.firmware, spec.cdroms) == (HARDWARE, Firmware.UEFI, cdroms)
        assert spec.request["arch"] == "amd64"


def rebuilt(site):
    audit = domain_audit.audit(site.context)
    return [(row["result"], row["note"]) for row in ledger_rebuild.rebuild(site.context, audit, "test", dry_run=False)]


def test_rebuilt_ledger_has_its_hardware_and_finds_its_cdroms(site, installer):
    (original,) = site.fill(1, **BOX)
    (domain,) = site.driver("n1").domains()
    uuid = site.context.new_uuid()
    put(site, "n2", replace(domain, uuid=uuid, name="other", request={**domain.request, "cdroms": ["installer", "b"]}))

    assert rebuilt(site)[-1] == ("unchanged", "add the ISO b again and repeat this, or eject it")
    assert site.instance(uuid).virtual_hardware == site.instance(original).virtual_hardware
    assert images.in_drives(site.db, uuid) == (installer,)

    add_iso(site.db, "b")
    assert rebuilt(site) == [("restored", "its ISO is registered again")]
    with pytest.raises(Conflict):
        images.remove(site.db, "b", by=FLEET)


def test_restored_ledger_takes_the_cdroms_of_a_newer_domain(site):
    (uuid,) = site.fill(1, **BOX)
    newer = add_iso(site.db, "newer")
    record = record_of(site.instance(uuid))

    assert take_record(site.db, uuid, replace(record, request={**record.request, "cdroms": ["newer"]}, revision=10**9))

    assert (site.instance(uuid).cdroms, images.in_drives(site.db, uuid)) == (["newer"], (newer,))
