"""Who gets the files of a chain, and what they make of them."""

import os
import subprocess
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.ledger.records import operations
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.base.units import GIB
from fleet.model.errors import WorkerSilent
from fleet.model.snapshots.disk_snapshot import DiskSnapshot
from fleet.services.access.authentication import Caller
from fleet.services.disk_snapshots import catalogue, reading, verification
from fleet.services.inventory import nodes
from fleet.services.operations.disks.disk_requests import UpdateDisk
from fleet.services.operations.snapshots.restore import restore_instance
from tests.hypervisor.conftest import host_packages, qemu_img
from tests.manual import pages
from tests.support.api.api_client import client_for
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import change, stop, store_of, taken
from tests.support.rigs.sites import Outage

__all__ = ["host_packages", "qemu_img"]

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger

TITLE = "Get a disk out of the store without fleet"
NEWEST = b"a" * BLOCK_BYTES + b"B" * BLOCK_BYTES + bytes(BLOCK_BYTES)


def uncache_settings(site: Outage) -> None:
    cluster_config.store(site.db, "SCHEDULER_CACHE_TIMEOUT", "0", by=FLEET)
    site.context.configuration.forget()


@pytest.fixture
def increment(site: Outage) -> DiskSnapshot:
    """It keeps one block of its parent, changes the second and zeroes the third. The guest has written since."""
    uncache_settings(site)
    (uuid,) = site.fill(1)
    disk = site.driver("n1").disk(uuid)
    disk.write(0, b"a" * 3 * BLOCK_BYTES)
    taken(site, uuid, "full")
    disk.write(0, NEWEST)
    snapshot = taken(site, uuid, "increment")
    assert snapshot.has_increments
    disk.write(0, b"later")
    return snapshot


def start_of(site: Outage, uuid: str) -> bytes:
    return site.driver(site.instance(uuid).node).disk(uuid).read(0, len(NEWEST))


def restoring(site: Outage, snapshot: DiskSnapshot, name: str = "increment") -> str:
    stop(site, snapshot.instance_uuid)
    return restore_instance(site.context, snapshot.instance_uuid, None, name, by=FLEET).operation_id


def test_restore_and_create_join_the_chain(site: Outage, increment: DiskSnapshot) -> None:
    assert site.carry_out(restoring(site, increment)) == "done"
    created = site.create("copy", snapshot="increment")
    assert site.carry_out(created.operation_id) == "done"
    assert start_of(site, increment.instance_uuid) == start_of(site, created.uuid) == NEWEST


def test_damage_in_a_parent_changes_nothing_and_is_reported(site: Outage, increment, monkeypatch) -> None:
    suspected = []
    monkeypatch.setattr(verification, "suspect", lambda _db, snapshot: suspected.append(snapshot.name))
    file = store_of(site).folder / increment.links["root"].parent / "disk.qcow2"
    file.write_bytes(file.read_bytes().replace(b"aa", b"ab", 1))
    operation_id = restoring(site, increment)

    assert site.carry_out(operation_id) == "failed"

    assert "the snapshot is damaged: the block at byte 0 differs from its sum" in site.operation(operation_id).error
    assert start_of(site, increment.instance_uuid).startswith(b"later")
    assert suspected == ["increment"]


def test_download_of_a_whole_disk_refuses_an_increment(site: Outage, increment: DiskSnapshot) -> None:
    as_admin = client_for(site.context)

    answer = as_admin.get("/snapshots/increment/disk")

    assert (answer.status_code, answer.json()["state"]) == (409, "increment")
    assert as_admin.get("/snapshots/full/disk").status_code == 200


def test_qemu_refuses_an_increment_alone(site: Outage, increment: DiskSnapshot, qemu_img, tmp_path: Path) -> None:
    file = store_of(site).folder / increment.uuid / "disk.increment.qcow2"

    ended = subprocess.run(["qemu-img", "convert", file, tmp_path / "x"], capture_output=True, text=True, check=False)

    assert ended.returncode == 1
    assert "use fleet snapshot export" in ended.stderr


def test_range_needs_the_lease_and_a_file_of_the_chain(site: Outage, increment: DiskSnapshot) -> None:
    later = taken(site, increment.instance_uuid)
    leased = operations.lease(site.db, restoring(site, increment), "w", 60)
    _, full = reading.files_of(site.db, increment, "root").chain

    def get(file_id: str, *, node: str = "n1", disk: str = "root", offset: int = 0, count: int = 3):
        caller = Caller(namespace="", node=node, node_id=nodes.get(site.db, node).node_id)
        path = f"/nodes/{node}/operations/{leased.uuid}/snapshot/disks/{disk}/files/{file_id}"
        query = {"lease": leased.number, "offset": offset, "count": count}
        return client_for(site.context, lambda: caller).get(path, params=query)

    assert get(full.id).content == b"QFI"
    assert len(get(full.id, offset=full.size_bytes - 1).content) == 1
    assert get(full.id, node="n2").json()["code"] == "lease_lost"
    assert get(full.id, disk="other").status_code == 403
    assert get(full.id, count=GIB).status_code == 400
    assert get(later.uuid).status_code == 409
    stranger = client_for(site.context, lambda: Caller(namespace="other", key="k"))
    assert stranger.get(f"/snapshots/{increment.uuid}/files/{full.id}?offset=0&count=3").status_code == 404


def test_evacuation_joins_the_chain(site: Outage, increment: DiskSnapshot) -> None:
    site.context = replace(site.context, ask=Mock(side_effect=WorkerSilent("the node is off")))

    task = site.evacuate(restore=True)
    for _ in range(3):
        task = site.step(task)
        site.work()

    assert site.instance(increment.instance_uuid).node != "n1"
    assert start_of(site, increment.instance_uuid) == NEWEST


def test_page_gets_a_grown_disk_with_zeroed_blocks_out_of_the_store(site: Outage, qemu_img, tmp_path: Path) -> None:
    uncache_settings(site)
    uuid = site.create("web", placement={"node": "n1"}, data_disks=[{"name": "data", "size_gb": 1}]).uuid
    site.work()
    site.driver("n1").disk(uuid, "data").write(0, b"a" * 3 * BLOCK_BYTES)
    full = taken(site, uuid)
    site.driver("n1").disk(uuid, "data").write(0, NEWEST)
    middle = taken(site, uuid)
    change(site, uuid, UpdateDisk("data", 2))
    disk = site.driver("n1").disk(uuid, "data")
    disk.write(2 * GIB - 3, b"end")
    newest = taken(site, uuid, "nightly")
    assert newest.links["data"].depth == 2
    catalogue.delete(site.context, middle, by="")
    find, choose, join = (block.code for block in pages.blocks(pages.section("disk-from-store.md", TITLE)))
    target = tmp_path / "web.qcow2"
    choose = choose.replace("UUID", newest.uuid).replace("=root", "=data").replace("/var/tmp", str(tmp_path))

    def run(script: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["sh", "-c", script], cwd=store_of(site).folder, capture_output=True, text=True, check=False
        )

    assert f'{newest.uuid}/manifest.json:    "name": "nightly"' in run(find).stdout
    joined = run(choose + join)
    assert joined.returncode == 0, joined.stderr
    assert run(f"qemu-img compare -f qcow2 -F raw {target} {disk.path}").stdout == "Images are identical.\n"

    target.unlink()
    os.truncate(store_of(site).folder / full.uuid / "disk-data.qcow2", 70_000)
    assert f"the disk in {full.uuid} is missing or damaged" in run(choose + join).stderr
    assert not target.exists()
