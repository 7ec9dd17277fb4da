"""Snapshots of an instance with data disks: taking one, a create from it, and a restore."""

from dataclasses import asdict

import pytest

from fleet.hypervisor.simulated.state import read_state
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.snapshots import snapshot_usage
from fleet.model.access.actor import FLEET
from fleet.model.disks import Disk
from fleet.model.errors import Conflict, Forbidden, InvalidRequest
from fleet.model.storage.storage_pools import PoolSample
from fleet.services.disk_snapshots.rebuild import rebuild
from fleet.services.operations.disks.disk_requests import AddDisk, RemoveDisk, UpdateDisk
from fleet.services.operations.engine.cancel import cancel
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.operations.snapshots.snapshot import take_snapshot
from tests.support.api.api_client import client_for
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import change, listed, set_limit, stop, store_of, taken
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger

DATA = Disk("data", 2)
LOGS = Disk("logs", 60, "bulk")
CACHE = Disk("cache", 4, snapshot=False)


@pytest.fixture
def uuid(site: Outage) -> str:
    """A stopped instance with the snapshot `first`."""
    site.publish(storage_pools={"bulk": asdict(PoolSample(total_gb=100, free_gb=100, foreign_gb=0, reservation_gb=0))})
    (uuid,) = site.fill(1, data_disks=[asdict(disk) for disk in (DATA, LOGS, CACHE)])
    stop(site, uuid)
    taken(site, uuid, "first")
    return uuid


def assert_has(site: Outage, uuid: str, *disks: Disk) -> None:
    instance = site.instance(uuid)
    assert (instance.data_disks, instance.unconfirmed_disks) == (disks, ())
    assert set(read_state(site.driver(instance.node).path).data_files[uuid].values()) == set(disks)
    assert site.differences() == []


def test_every_held_disk_is_stored_counted_and_rebuilt(site: Outage, uuid: str) -> None:
    (first,) = listed(site)
    files = {path.name: path.stat().st_size for path in (store_of(site).folder / first.uuid).glob("*.qcow2")}
    assert files.keys() == {"disk-root.qcow2", "disk-data.qcow2", "disk-logs.qcow2"}
    sums_bytes = sum(path.stat().st_size for path in (store_of(site).folder / first.uuid).glob("*.sums"))
    assert snapshot_usage.bytes_by_namespace(site.db) == {"system": sum(files.values()) + sums_bytes}
    assert (first.left_out, store_of(site).manifest(first.uuid).format) == ((CACHE,), 2)

    set_limit(site, "0.001")  # enough for one more disk
    assert site.carry_out(take_snapshot(site.context, uuid, None, None, by=FLEET).operation_id) == "failed"

    execute(site.db, "DELETE FROM disk_snapshots")
    list(rebuild(site.db, store_of(site), "test", dry_run=False))
    assert listed(site) == [first]


def test_snapshot_of_only_the_root_disk_keeps_the_first_format(site: Outage) -> None:
    (uuid,) = site.fill(1, data_disks=[asdict(CACHE)])
    only_root = taken(site, uuid)
    assert (list(only_root.contents), store_of(site).manifest(only_root.uuid).format) == (["disk", "disk.sums"], 1)


def test_create_changes_only_the_options_that_it_names(site: Outage, uuid: str) -> None:
    options = [{"name": "new", "size_gb": 1}, {"name": "data", "pool": "bulk"}, {"name": "logs", "size_gb": 70}]
    created = site.create(snapshot="first", data_disks=options)
    assert site.carry_out(created.operation_id) == "done"
    assert_has(site, created.uuid, Disk("data", 2, "bulk"), Disk("logs", 70, "bulk"), CACHE, Disk("new", 1))

    for problem, disks in {
        "at least 2": [{"name": "data", "size_gb": 1}],
        "did you mean.*logs": [{"name": "log"}],
        "at most 8": [{"name": name, "size_gb": 1} for name in "abcdef"],
    }.items():
        with pytest.raises(InvalidRequest, match=problem):
            site.accept(snapshot="first", data_disks=disks)


def test_restore_adds_a_removed_disk_keeps_a_larger_one_and_names_those_it_leaves(site: Outage, uuid: str) -> None:
    change(site, uuid, RemoveDisk("logs"), UpdateDisk("data", size_gb=5), AddDisk(Disk("new", 1)))
    accepted = restore_instance(site.context, uuid, None, "first", by=FLEET)

    assert "does not change the disks cache, new" in accepted.warnings[0]
    assert "adds the disk logs" in accepted.warnings[1]
    assert restore_instance(site.context, uuid, None, "first", by=FLEET).operation_id == accepted.operation_id
    with pytest.raises(Conflict, match="unfinished restore"):
        migrate_instance(site.context, site.instance(uuid), None, by=FLEET)
    assert site.carry_out(accepted.operation_id) == "done"
    assert_has(site, uuid, Disk("data", 5), CACHE, Disk("new", 1), LOGS)


@pytest.mark.parametrize("ending", ["cancel", "damage"])
def test_restore_that_changes_nothing_releases_its_disks(site: Outage, uuid: str, ending: str) -> None:
    change(site, uuid, RemoveDisk("logs"), RemoveDisk("data"), AddDisk(Disk("data", 1, "bulk")))
    operation = restore_instance(site.context, uuid, None, "first", disks=["data", "logs"], by=FLEET).operation_id
    assert site.instance(uuid).data_disks == (CACHE, Disk("data", 2, "bulk"), LOGS)

    if ending == "cancel":
        cancel(site.context, site.operation(operation), by=FLEET)
    else:
        last = store_of(site).folder / listed(site)[0].uuid / "disk-logs.qcow2"
        last.write_bytes(bytes(last.stat().st_size))
        assert site.carry_out(operation) == "failed"

    assert_has(site, uuid, CACHE, Disk("data", 1, "bulk"))


def test_restore_in_doubt_keeps_its_disks_charged_and_can_be_repeated(site: Outage, uuid: str) -> None:
    change(site, uuid, RemoveDisk("logs"))
    site.set_faults(
        "n1", {"failures": {"install_disk": {"probability": 1.0, "fault": "unfinished", "transient": False}}}
    )
    assert site.carry_out(restore_instance(site.context, uuid, None, "first", by=FLEET).operation_id) == "failed"
    assert site.instance(uuid).unconfirmed_disks == ("logs",)
    with pytest.raises(Conflict, match="disk logs"):
        take_snapshot(site.context, uuid, None, None, by=FLEET)

    site.set_faults("n1", {})
    assert site.carry_out(restore_instance(site.context, uuid, None, "first", by=FLEET).operation_id) == "done"
    assert_has(site, uuid, DATA, CACHE, LOGS)


def test_restore_brings_no_disk_back_into_a_closed_pool(site: Outage, uuid: str, monkeypatch) -> None:
    monkeypatch.setattr("fleet.model.storage.closed_pools.SYSTEM", "another")  # the rig has no tenant
    change(site, uuid, RemoveDisk("logs"))
    cluster_config.store(site.db, "POOLS_CLOSED_TO_TENANTS", "default,bulk", by=FLEET)
    site.context.configuration.forget()

    with pytest.raises(Forbidden, match="disk logs needs another pool"):
        restore_instance(site.context, uuid, None, "first", by=FLEET)
    others = restore_instance(site.context, uuid, None, "first", disks=["root", "data"], by=FLEET)
    assert site.carry_out(others.operation_id) == "done"


def test_restore_needs_room_for_a_removed_disk(site: Outage, uuid: str) -> None:
    def refusal(status: int) -> str:
        response = client_for(site.context).post(f"/instances/{uuid}/restore", json={"snapshot": "first"})
        assert response.status_code == status
        return response.text

    change(site, uuid, RemoveDisk("logs"), AddDisk(Disk("other", 60, "bulk")))
    assert "needs room for the disk logs" in refusal(507)
    assert_has(site, uuid, DATA, CACHE, Disk("other", 60, "bulk"))
    second = take_snapshot(site.context, uuid, None, None, by=FLEET)
    assert "unfinished snapshot" in refusal(409)
    site.carry_out(second.operation_id)
    change(site, uuid, *(AddDisk(Disk(name, 1)) for name in "abcde"))
    assert "9 data disks" in refusal(409)
