"""Data disks from their routes to a simulated node. `tests/overlap` has the changes that other work interrupts."""

from dataclasses import asdict, replace
from unittest.mock import patch
from uuid import uuid4

import pytest

from fleet.agent.engine.dispatch import carry_out
from fleet.agent.node.domain_reports import Comparison
from fleet.agent.node.guests import GuestWatcher
from fleet.hypervisor.simulated.driver import simulated_hypervisor
from fleet.ledger.apply import apply
from fleet.ledger.capacity import disk_charges
from fleet.ledger.claims import claim_grants
from fleet.ledger.records import instances, operations
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts
from fleet.model.domains.driver_errors import refused
from fleet.model.operations.operation import CHANGING_STEP
from fleet.services.operations.creation.wait_queue import WaitQueue
from fleet.services.operations.disks.disk_requests import AddDisk, change_disk
from tests.support.ledger import claim_setup, fleet_setup
from tests.support.rigs.attempts import finish_operations
from tests.support.rigs.disk_setup import ARCHIVE, DATA, LOGS, TwoNodes
from tests.support.services import placement_setup


@pytest.fixture
def site(db, tmp_path):
    site = TwoNodes(db, tmp_path)
    with site.client:
        yield site


def test_changes_of_different_disks_queue_and_a_delete_takes_all_disks(site):
    added = site.call("POST", "/disks", **asdict(LOGS))
    site.call("PATCH", "/disks/archive", size_gb=50)
    site.call("DELETE", "/disks/data")

    assert (added["disk"], added["needs_restart"]) == (asdict(LOGS), False)
    assert site.call("DELETE", "/disks/logs", 409)["operation"] == added["operation_id"]
    site.call("POST", "/migrate", 409)
    instance = site.ends_with(replace(ARCHIVE, size_gb=50), LOGS)
    assert site.drivers["small"].domains()[0].request["data_disks"] == instance.request["data_disks"]

    site.call("DELETE", "")
    finish_operations(site.db, site.worker, site.uuid)
    assert site.files("small") == set()


def test_disk_on_sata_leaves_only_a_stopped_guest(site):
    fleet_setup.execute(site.db, "UPDATE instances SET guest = :guest", guest='{"sata_disks": ["root", "data"]}')
    assert site.call("GET", "", 200)["sata_disks"] == ["root", "data"]

    assert "stop the guest first" in site.call("DELETE", "/disks/data", 409)["detail"]
    site.call("POST", "/stop")
    finish_operations(site.db, site.worker, site.uuid)
    site.call("DELETE", "/disks/data")

    site.ends_with(ARCHIVE)


def test_repeated_request_gets_its_first_operation(site):
    added = site.call("POST", "/disks", key="add", **asdict(LOGS))
    assert site.call("POST", "/disks", **asdict(LOGS)) == added
    removed = site.call("DELETE", "/disks/data", key="remove")
    site.ends_with(ARCHIVE, LOGS)
    site.call("POST", "/disks", **asdict(DATA))

    assert site.call("POST", "/disks", key="add", **asdict(LOGS)) == added
    assert site.call("DELETE", "/disks/data", key="remove") == removed
    site.call("PATCH", "/disks/logs", 200, size_gb=5)
    site.call("PATCH", "/disks/logs", 200, snapshot=False)
    site.ends_with(ARCHIVE, replace(LOGS, snapshot=False), DATA)


def test_invalid_input_and_dry_runs_change_nothing(site):
    assert "has a disk data already" in site.call("POST", "/disks", 400, **asdict(DATA))["detail"]
    assert "did you mean bulk?" in site.call("POST", "/disks", 400, name="x", size_gb=1, pool="bluk")["detail"]
    assert "size_gb" in site.call("POST", "/disks", 400, name="x")["detail"]
    assert "cannot shrink" in site.call("PATCH", "/disks/data", 400, size_gb=9)["detail"]
    assert " --disk SIZE` grows" in site.call("PATCH", "/disks/root", 400, size_gb=9)["detail"]
    assert "did you mean data?" in site.call("DELETE", "/disks/dta", 404)["detail"]
    site.call("POST", "/disks", 200, dry_run=True, **asdict(LOGS))
    site.call("PATCH", "/disks/data", 200, dry_run=True, size_gb=11, snapshot=False)
    site.call("PATCH", "", 200, protected=True)
    assert site.call("DELETE", "/disks/data", 409)["code"] == "instance_protected"
    site.ends_with(DATA, ARCHIVE)

    for number in range(6):
        site.call("POST", "/disks", name=f"d{number}", size_gb=1)
    assert "at most 8" in site.call("POST", "/disks", 400, **asdict(LOGS))["detail"]


def test_guests_that_fleet_cannot_change_are_refused(site):
    fleet_setup.execute(site.db, "UPDATE instances SET origin = 'adopted'")
    assert "adopted" in site.call("POST", "/disks", 409, **asdict(LOGS))["detail"]
    site.uuid = site.create(external=True).uuid
    assert "external" in site.call("POST", "/disks", 409, **asdict(LOGS))["detail"]
    fleet_setup.execute(site.db, "UPDATE instances SET namespace = 'other'")
    site.call("POST", "/disks", 404, **asdict(LOGS))


def test_refusal_names_nodes_with_room_unless_they_are_hidden(site):
    requests = [(f"/disks/{name}", dry_run) for name in ("data", "archive") for dry_run in (False, True)]
    for path, dry_run in requests:
        refusal = site.call("PATCH", path, 507, size_gb=51, dry_run=dry_run)
        assert refusal["detail"].startswith("the instance's node small cannot give it")
        assert "there is room on large" in refusal["detail"]
    assert site.call("POST", "/disks", 507, name="x", size_gb=490, pool="bulk")["nodes_with_room"] == []

    site.configure("SHOW_NODES_TO_TENANTS", "false")
    for path, dry_run in requests:
        text = str(site.call("PATCH", path, 507, size_gb=51, dry_run=dry_run))
        assert "large" not in text
        assert "0 of 1 nodes fit" in text
    site.ends_with(DATA, ARCHIVE)


def test_refusal_does_not_blame_the_pin(site):
    site.uuid = site.create(placement={"node": "small"}).uuid
    finish_operations(site.db, site.worker, site.uuid)
    detail = site.call("POST", "/disks", 507, name="x", size_gb=490)["detail"]
    assert "node small cannot give it" in detail
    assert "names another node" not in detail


def test_hard_claim_refuses_a_growth(site):
    site.configure("CLAIM_ENFORCEMENT", "hard")
    claim_setup.granted(site.db, fleet_setup.NAMESPACE, 2, 1024, 13)

    site.call("PATCH", "/disks/data", 403, size_gb=12, dry_run=True)
    assert "nodes_with_room" not in site.call("PATCH", "/disks/data", 403, size_gb=12)
    site.call("PATCH", "/disks/data", size_gb=11)


def test_quota_on_a_pool_refuses_an_add(site):
    site.configure("CLAIM_ENFORCEMENT", "hard")
    limits = Amounts(2, 1024, 13)
    claim_grants.grant(
        site.db, fleet_setup.NAMESPACE, limits, 3600, uuid=str(uuid4()), resources={"pool/bulk": 25}, by=FLEET
    )

    site.call("POST", "/disks", 403, name="logs", size_gb=6, pool="bulk")
    site.call("POST", "/disks", name="logs", size_gb=5, pool="bulk")


def test_growth_that_no_other_node_could_restart_is_refused(site):
    site.call("POST", "/migrate")
    site.ends_with(DATA, ARCHIVE)
    site.create(ARCHIVE, placement={"node": "small"})
    site.configure("SURVIVE", "node")

    assert "SURVIVE=node" in site.call("PATCH", "/disks/archive", 507, size_gb=31)["detail"]
    site.call("PATCH", "/disks/archive", size_gb=30)


def test_two_adds_of_one_size_that_race_are_both_charged(site):
    other = replace(LOGS, name="other")
    ctx = placement_setup.overtaken(site.ctx, lambda: change_disk(site.ctx, site.uuid, None, AddDisk(other), by=FLEET))

    change_disk(ctx, site.uuid, None, AddDisk(LOGS), by=FLEET)

    site.ends_with(DATA, ARCHIVE, other, LOGS)


def test_resize_changes_only_the_root_disk_in_place_and_with_a_move(site):
    for disk_gb, node in ((40, "small"), (41, "large")):
        site.call("POST", "/resize", disk_gb=disk_gb)

        instance = site.ends_with(DATA, ARCHIVE)
        assert (instance.disk_gb, instance.node) == (disk_gb, node)


def test_waiting_create_gets_its_disks(site):
    huge = replace(ARCHIVE, size_gb=400)
    site.create(huge)
    site.uuid = site.create(DATA, huge, wait_for_capacity_seconds=600).uuid
    site.drivers["huge"] = simulated_hypervisor(site.drivers["small"].path.parent, "huge")
    site.add_node("huge", 600)

    WaitQueue(site.ctx).advance()

    assert site.ends_with(DATA, huge).node == "huge"


def test_redirected_create_takes_its_disks_along(site):
    made = site.create(DATA, ARCHIVE)
    site.uuid = made.uuid

    placement_setup.redirected(site.db, site.ctx, made)

    assert site.ends_with(DATA, ARCHIVE).node != made.node


def test_watcher_compares_all_disks(site):
    driver = site.drivers["small"]
    watcher = GuestWatcher(site.worker.control, "small", driver)

    def matches():
        watcher.poll()
        return not watcher.with_other_disks()

    assert matches()
    driver.add_disk(site.uuid, LOGS)
    assert not matches()
    added = site.call("POST", "/disks", **asdict(LOGS))
    assert matches()  # while the disk is unconfirmed
    driver.grow_disk(site.uuid, "archive", 21)
    assert not matches()

    assert carry_out(site.worker, added["operation_id"]) == "failed"
    assert ("logs", 5, "default") in site.files("small")  # it may hold data


def test_guest_that_keeps_ejecting_a_disk_gets_three_repairs(site):
    comparison = Comparison(site.worker.control, site.worker.hypervisor_of, list, writes_records=True)
    for _ in range(5):
        site.drivers["small"].release_disk(site.uuid, "data")
        comparison.compare([site.small_id])
        site.ends_with(DATA, ARCHIVE)

    assert [operation.kind for operation in operations.listing(site.db, 9)].count("repair_disks") == 3


def test_resize_of_a_disk_without_a_file_is_undone(site):
    site.drivers["small"].set_aside(site.uuid, "gone", "bulk")
    resize = site.call("PATCH", "/disks/archive", size_gb=21)

    assert carry_out(site.worker, resize["operation_id"]) == "failed"

    instance = instances.get(site.db, site.uuid)
    assert (instance.data_disks, instance.unconfirmed_disks) == ((DATA, ARCHIVE), ())


@pytest.mark.matrix
@pytest.mark.parametrize(("step", "unconfirmed"), [("", ()), (CHANGING_STEP, ("logs",))])
def test_change_that_keeps_killing_its_worker_ends(site, step, unconfirmed):
    added = site.call("POST", "/disks", **asdict(LOGS))
    fleet_setup.execute(site.db, f"UPDATE operations SET attempts = attempts_max, step = '{step}'")

    assert carry_out(site.worker, added["operation_id"]) == "failed"
    assert instances.get(site.db, site.uuid).unconfirmed_disks == unconfirmed


def test_failed_remove_does_not_confirm_a_disk(site):
    apply(site.db, [disk_charges.plan_for(site.db, instances.get(site.db, site.uuid), (DATA, ARCHIVE), ["data"])])
    removed = site.call("DELETE", "/disks/data")

    with patch.object(site.drivers["small"], "delete_disk", side_effect=refused("no")):
        assert carry_out(site.worker, removed["operation_id"]) == "failed"

    assert instances.get(site.db, site.uuid).unconfirmed_disks == ("data",)


def test_source_of_a_migration_learns_the_pools_of_the_ledger(site):
    driver = site.drivers["small"]
    site.call("POST", "/migrate")

    with patch.object(driver, "migrate", wraps=driver.migrate) as migrate:
        site.ends_with(DATA, ARCHIVE)

    assert "bulk" in migrate.call_args.args[0].pools
