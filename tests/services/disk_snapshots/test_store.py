"""The store: the proof that hosts share it, and the rebuild of the ledger from it."""

import shutil
from pathlib import Path

import pytest

from fleet.ledger.records import images
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.services.audit.after_backup import discard_open_work
from fleet.services.disk_snapshots import catalogue
from fleet.services.disk_snapshots.rebuild import rebuild
from fleet.services.disk_snapshots.sharing import proven_store
from fleet.services.operations.snapshots.snapshot import take_snapshot
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import listed, store_of, taken, with_settings
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


def rebuilt(site: Outage, *, dry_run: bool = False) -> dict[str | None, str]:
    return {row.get("uuid"): row["result"] for row in rebuild(site.db, store_of(site), "test", dry_run=dry_run)}


def test_hosts_with_separate_folders_both_refuse(site: Outage, tmp_path: Path) -> None:
    (uuid,) = site.fill(1)
    taken(site, uuid)
    (tmp_path / "mount").symlink_to(store_of(site).folder)
    proven_store(with_settings(site.context, snapshots_path=str(tmp_path / "mount")))

    stranger = with_settings(site.context, snapshots_path=str(tmp_path / "own"))
    for ctx in (stranger, site.context):
        with pytest.raises(Conflict, match="does not share SNAPSHOTS_PATH"):
            take_snapshot(ctx, uuid, None, None, by=FLEET)

    execute(site.db, "UPDATE snapshot_hosts SET seen_at = 0")  # the others have stopped
    with pytest.raises(Conflict, match="has none of the latest snapshots"):
        take_snapshot(stranger, uuid, None, None, by=FLEET)
    execute(site.db, "UPDATE snapshot_hosts SET seen_at = 0")
    taken(site, uuid)


def test_empty_database_gets_its_snapshots_and_their_kernel_back(site: Outage) -> None:
    kernel = Image(
        id=site.context.new_uuid(),
        name="tiny",
        format=ImageFormat.KERNEL,
        arch="amd64",
        min_disk_gb=0,
        file=ImageFile("a" * 64, 1),
        initrd=ImageFile("b" * 64, 1),
    )
    images.add(site.db, kernel, by=FLEET)
    (uuid,) = site.fill(1, image="tiny")
    good = taken(site, uuid, "good")
    cut = taken(site, uuid, "cut")
    store_of(site).path_of(cut, "disk").write_bytes(b"QFI")
    for table in ("disk_snapshots", "images", "snapshot_hosts"):
        execute(site.db, f"DELETE FROM {table}")

    catalogue.tidy(site.context)
    assert (rebuilt(site, dry_run=True), listed(site)) == ({good.uuid: "would restore", cut.uuid: "skipped"}, [])
    assert rebuilt(site) == {good.uuid: "restored", cut.uuid: "skipped"}
    assert rebuilt(site) == {cut.uuid: "skipped"}
    assert (listed(site), store_of(site).uuids()) == ([good], {good.uuid, cut.uuid})
    assert (images.get(site.db, "tiny"), images.stored_digests(site.db)) == (None, {"a" * 64, "b" * 64})
    assert site.carry_out(site.create("new", snapshot="good").operation_id) == "done"


def test_old_dump_loses_no_snapshot(site: Outage) -> None:
    (uuid,) = site.fill(1)
    kept = taken(site, uuid, "kept")
    gone = taken(site, uuid, "daily")
    unfinished = take_snapshot(site.context, uuid, None, "unfinished", by=FLEET)
    dump = {table: rows(site.db, f"SELECT * FROM {table}") for table in ("disk_snapshots", "operations")}

    site.carry_out(unfinished.operation_id)
    catalogue.delete(site.context, gone, by="test")
    later = taken(site, uuid, "daily")
    for table, dumped in dump.items():
        execute(site.db, f"DELETE FROM {table}")
        for row in dumped:
            execute(site.db, f"INSERT INTO {table} ({', '.join(row.keys())}) VALUES (:{', :'.join(row.keys())})", **row)

    discard_open_work(site.db, "test")
    catalogue.tidy(site.context)
    assert rebuilt(site) == {gone.uuid: "hidden", unfinished.uuid: "restored", later.uuid: "restored"}
    assert {one.name: one.uuid for one in listed(site)} == {
        "kept": kept.uuid,
        "unfinished": unfinished.uuid,
        "daily": later.uuid,
    }


def test_rebuild_without_the_mount_deletes_no_file(site: Outage, tmp_path: Path) -> None:
    (uuid,) = site.fill(1)
    snapshot = taken(site, uuid)
    shutil.move(store_of(site).folder, tmp_path / "away")
    assert (rebuilt(site), listed(site)) == ({None: "skipped"}, [snapshot])
    store_of(site).folder.mkdir()
    assert rebuilt(site) == {snapshot.uuid: "forgotten"}
    store_of(site).folder.rmdir()
    shutil.move(tmp_path / "away", store_of(site).folder)
    catalogue.tidy(site.context)
    assert (rebuilt(site), listed(site)) == ({snapshot.uuid: "restored"}, [snapshot])
