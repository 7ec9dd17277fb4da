"""What `fleet ctl restore-guests` decides, on simulated nodes. `tests/overlap/test_revivals.py` follows the data."""

from dataclasses import asdict

import pytest

from fleet.ledger.checks import neglected
from fleet.ledger.nodes import node_registry
from fleet.ledger.records import operations
from fleet.model.access.actor import FLEET
from fleet.model.instances.update import InstanceUpdate
from fleet.model.storage.storage_pools import PoolSample, pools_in
from fleet.services.audit import survey
from fleet.services.audit.after_backup import discard_open_work
from fleet.services.operations.changes.update import update_instance
from fleet.services.recovery import lost_node
from fleet.services.revival import missing_guests
from fleet.services.revival.revival import Order, follow, revive_guests
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import stop, store_of, taken
from tests.support.rigs.domains import ADMIN, compare, ledger_state, put

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
SCRATCH = {"name": "scratch", "size_gb": 1, "snapshot": False}


def saved(site, **fields):
    """Return the uuid of a guest on n1 that has the snapshot `nightly`."""
    (uuid,) = site.fill(1, **fields)
    taken(site, uuid, "nightly")
    return uuid


def wipe(site, *, keep_disks=False):
    driver = site.driver("n1")
    for domain in driver.domains():
        driver.delete(domain.uuid, keep_disks=keep_disks, pools=domain.pools)


def release(site):
    """The second comparison releases the charges."""
    compare(site, "n1")
    compare(site, "n1")


def revived(site, **order):
    begun = revive_guests(site.context, Order(by=FLEET, **order))
    site.work()
    return [follow(site.db, revival) if revival.operation_id else revival for revival in begun]


@pytest.mark.parametrize("is_released", [False, True])
def test_guests_come_back_in_their_old_state(site, is_released):
    running, stopped = site.fill(2)
    stop(site, stopped)
    taken(site, running, "older")
    taken(site, running, "newer")
    taken(site, stopped, "other")
    wipe(site)
    if is_released:
        release(site)
        assert ledger_state(site, running) == ("error", "n1", 0)

    results = revived(site)

    assert [(result.state, result.snapshot) for result in results] == [("restored", "newer"), ("restored", "other")]
    assert site.states("n1") == {"i0": "running", "i1": "shut_off"}
    assert ledger_state(site, running) == ("running", "n1", 1)
    assert ledger_state(site, stopped) == ("stopped", "n1", 1)
    assert revived(site) == []


def test_dry_run_changes_nothing_and_a_repeat_adds_no_operation(site):
    uuid = saved(site)
    wipe(site)
    before = site.instance(uuid)

    (planned,) = revived(site, dry_run=True)

    assert (planned.state, planned.node, planned.disks) == ("planned", "n1", {"root": "restored"})
    assert site.instance(uuid) == before
    assert revive_guests(site.context, Order(by=FLEET)) == revive_guests(site.context, Order(by=FLEET))
    assert len(operations.unfinished(site.db, uuid)) == 1


def test_disk_without_a_snapshot_is_listed_and_blanked_only_on_request(site):
    uuid = saved(site, data_disks=[SCRATCH])
    wipe(site)

    (blocked,) = revived(site)

    assert (blocked.state, blocked.disks) == ("blocked", {"root": "restored", "scratch": "stranded"})
    assert f"`fleet ctl restore-guests {uuid} --rebuild`" in blocked.note
    assert site.homes(uuid) == []
    release(site)
    assert neglected.gone_guests(site.db) == {"n1": neglected.GuestsOfNode(["i0"], first_uuid=uuid)}
    (result,) = revived(site, uuids=[uuid], rebuild=True)
    assert (result.state, result.disks) == ("restored", {"root": "restored", "scratch": "blank"})
    assert "scratch" in site.instance(uuid).disk_ids


def test_protected_instance_is_restored_but_never_rebuilt(site):
    uuid = saved(site, data_disks=[SCRATCH])
    update_instance(site.context, uuid, None, InstanceUpdate(protected=True), by=FLEET)
    wipe(site, keep_disks=True)

    (result,) = revived(site)
    assert (result.state, result.disks) == ("restored", {"root": "restored", "scratch": "kept"})

    wipe(site)
    (blocked,) = revived(site, uuids=[uuid], rebuild=True)
    assert "a protected instance is never rebuilt" in blocked.note


def test_failure_names_the_older_snapshot(site):
    uuid = saved(site)
    newest = taken(site, uuid, "broken")
    path = store_of(site).folder / newest.uuid / newest.file_name(newest.part_of("root"))
    path.write_bytes(bytes(path.stat().st_size))
    wipe(site)

    (failed,) = revive_guests(site.context, Order(by=FLEET))
    for _ in range(operations.ATTEMPTS_MAX):
        site.work()

    assert "`--snapshot nightly`" in follow(site.db, failed).note
    (result,) = revived(site, uuids=[uuid], snapshot="nightly")
    assert (result.state, result.snapshot) == ("restored", "nightly")


def test_guest_that_another_node_has_is_left_alone(site):
    uuid = saved(site)
    put(site, "n2", site.driver("n1").domains()[0])
    wipe(site)

    (blocked,) = revived(site)

    assert blocked.note == "node n2 has its domain; record that with `fleet ctl rebuild-ledger`"
    assert site.homes(uuid) == ["n2"]


def test_guest_that_is_created_during_the_census_is_not_missing(site, monkeypatch):
    census = missing_guests.take_census(site.context)
    site.fill(1)
    monkeypatch.setattr(missing_guests, "take_census", lambda _ctx: census)

    assert revived(site) == []


def test_restored_ledger_waits_for_a_silent_node_until_that_is_given_up(site):
    saved(site)
    wipe(site)
    discard_open_work(site.db, ADMIN.by)
    execute(site.db, "UPDATE nodes SET survey = 'due', state = 'missing' WHERE name = 'n2'")
    survey.advance(site.context)

    (waiting,) = revived(site)
    assert waiting.state == "waiting"
    assert "node n2 has not said whether it has the guest" in waiting.note

    lost_node.give_up(site.context, "n2", ADMIN)
    assert [result.state for result in revived(site)] == ["restored"]


def test_guest_of_a_removed_node_goes_to_another(site):
    uuid = saved(site)
    wipe(site)
    execute(site.db, "UPDATE nodes SET state = 'missing' WHERE name = 'n1'")
    (blocked,) = revived(site)
    assert "`fleet node remove n1 --lost`" in blocked.note

    lost_node.give_up(site.context, "n1", ADMIN)
    (result,) = revived(site)

    assert ledger_state(site, uuid) == ("running", result.node, 1)
    assert site.homes(uuid) == [result.node]


def test_smaller_host_keeps_only_the_guests_that_fit(site):
    uuids = site.fill(2)
    for uuid in uuids:
        taken(site, uuid)
    wipe(site)
    site.limit("n1", 1)

    results = revived(site)

    assert [result.state for result in results] == ["restored", "restored"]
    assert len(site.states("n1")) == 1
    assert [ledger_state(site, uuid) for uuid in uuids] == [("running", result.node, 1) for result in results]


def test_guest_stays_with_its_surviving_local_disk(site):
    uuid = saved(site, data_disks=[SCRATCH])
    wipe(site, keep_disks=True)
    release(site)
    site.schedule("cordoned", "n1")
    site.context.views.refresh()

    for dry_run in (True, False):
        (blocked,) = revived(site, dry_run=dry_run)
        assert blocked.note.startswith("no node admits it")

    assert ledger_state(site, uuid) == ("error", "n1", 0)


def publish_ceph(site, cluster, *names, addresses=()):
    pool = PoolSample(
        storage="ceph", total_gb=100, foreign_gb=0, identity=f"{cluster}/1/id", client_addresses=addresses
    )
    site.publish(*names, storage_pools={"vms": asdict(pool)})


def test_new_ceph_cluster_is_accepted_only_when_no_node_has_the_old_one(site):
    publish_ceph(site, "old")
    uuid = saved(site, pool="vms")
    wipe(site)

    for names in (["n1"], ["n1"], []):
        publish_ceph(site, "new", *names)
        (waiting,) = revived(site)
        assert waiting.state == "waiting"
        assert "pool vms is refused" in waiting.note
    publish_ceph(site, "new")

    assert [result.state for result in revived(site)] == ["restored"]
    assert ledger_state(site, uuid) == ("running", "n1", 1)
    assert [pools_in(node.metrics)["vms"].offline for node in node_registry.listing(site.db, 9)] == [""] * 4


def test_guest_of_a_removed_node_waits_until_ceph_blocks_that_node(site):
    publish_ceph(site, "old", "n1", addresses=["192.0.2.1"])
    publish_ceph(site, "old", "n2", addresses=["192.0.2.2"])
    uuid = saved(site, pool="vms")
    wipe(site)
    lost_node.give_up(site.context, "n1", ADMIN)

    (result,) = revived(site)

    assert (result.state, result.note) == ("restoring", "waits until node n1 is on Ceph's blocklist")
    assert site.homes(uuid) == []
    execute(site.db, "UPDATE node_blocks SET state = 'blocked', entries = addresses WHERE name = 'n1'")
    site.work()
    assert site.homes(uuid) == ["n2"]
