"""Snapshots go into a repository of real restic, and come back one by one or as a whole set."""

import hashlib
import shutil

import pytest

from fleet.ledger.backup import archive
from fleet.ledger.db import migrate
from fleet.services.disk_snapshots import catalogue, rebuild
from fleet.services.disk_snapshots.verifier import Verifier
from fleet.services.offsite.restic import Restic
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.disk_snapshots import listed, store_of, taken
from tests.support.rigs.sites import site
from tests.support.services.offsite_setup import offsite
from tests.support.services.rescue_setup import rescue_image

__all__ = ["offsite", "site"]
pytestmark = pytest.mark.system


def digests(folder):
    paths = [path for path in folder.glob("*-*/*") if path.name != "deleted"]
    return {path.relative_to(folder): hashlib.sha256(path.read_bytes()).hexdigest() for path in paths}


def delete(site, *snapshots):
    for snapshot in snapshots:
        catalogue.delete(site.context, snapshot, by="test")
    catalogue.tidy(site.context)


def good_names(site):
    return {snapshot.name for snapshot in listed(site) if snapshot.is_good}


@pytest.fixture
def chain(offsite, site):
    [uuid] = site.fill(1)
    offsite.command("init")
    snapshots = [taken(site, uuid, name) for name in ("first", "second", "third")]
    assert [snapshot.links["root"].depth for snapshot in snapshots] == [0, 1, 2]
    return snapshots


def test_snapshot_that_is_deleted_during_the_copy_returns_with_its_parents(offsite, site, chain, monkeypatch):
    def delete_and_back_up(*arguments):
        delete(site, *chain)
        back_up(*arguments)

    folder = store_of(site).folder
    before = digests(folder)
    back_up = Restic.back_up
    monkeypatch.setattr(Restic, "back_up", delete_and_back_up)
    made = offsite.command("run")
    catalogue.tidy(site.context)
    assert digests(folder) == {}

    offsite.command("fetch", "system/third")

    catalogue.tidy(site.context)
    assert good_names(site) == {"third"}
    assert digests(folder) == before
    # The store has its files already, as the parent of the third.
    assert offsite.command("fetch", "second", "--set", made["name"])["fetched_bytes"] == 0
    delete(site, chain[2])
    assert good_names(site) == {"second"}
    assert store_of(site).uuids() == {chain[0].uuid, chain[1].uuid}


@pytest.mark.soak
def test_fetch_replaces_a_damaged_parent_and_keeps_names_apart(offsite, site, chain):
    first, second, third = chain
    store = store_of(site)
    before = digests(store.folder)
    offsite.command("run")
    delete(site, second)
    damaged = store.path_of(first, "disk")
    damaged.write_bytes(bytes(damaged.stat().st_size))
    assert "verified now" in offsite.command("fetch", first.uuid)["note"]
    Verifier(site.context).work_off()
    assert good_names(site) == set()
    namesake = taken(site, first.instance_uuid, "second")

    fetched = offsite.command("fetch", second.uuid)

    assert fetched["name"] == f"second-{second.uuid[:8]}"
    assert before.items() <= digests(store.folder).items()
    Verifier(site.context).work_off()
    assert good_names(site) == {first.name, fetched["name"], third.name, namesake.name}
    assert "have no snapshot 'fourth'" in offsite.refusal("fetch", "fourth")


@pytest.mark.soak
def test_fetch_brings_back_a_parent_that_the_ledger_has_forgotten(offsite, site, chain):
    store = store_of(site)
    offsite.command("run")
    shutil.rmtree(store.folder / chain[0].uuid)
    list(rebuild.rebuild(site.db, store, "test", dry_run=False))
    assert good_names(site) == set()

    offsite.command("fetch", "third")

    Verifier(site.context).work_off()
    assert good_names(site) == {"second", "third"}


def test_unpacked_set_gives_a_new_host_the_store_and_the_ledger(offsite, site, chain, tmp_path, monkeypatch):
    image = site.folder / "images" / hashlib.sha256(b"image").hexdigest()
    image.parent.mkdir(exist_ok=True)
    image.write_bytes(b"image")
    rescue_image(site.db)
    execute(site.db, f"UPDATE images SET sha256 = '{image.name}', size_bytes = 5")
    delete(site, chain[0])
    before = digests(store_of(site).folder)
    name = offsite.command("run")["name"]
    new_host = tmp_path / "new [host]"
    (new_host / "store").mkdir(parents=True)
    monkeypatch.setenv("FLEET_SNAPSHOTS_PATH", str(new_host / "store"))
    monkeypatch.setenv("FLEET_BLOBS_PATH", str(new_host))
    monkeypatch.delenv("FLEET_DATABASE_URL")

    assert offsite.command("unpack", name, new_host / "ledger.zip") == {"items": []}

    assert digests(new_host / "store") == before
    assert [path.parent.name for path in new_host.glob("store/*/deleted")] == [chain[0].uuid]
    assert (new_host / "images" / image.name).read_bytes() == b"image"
    assert archive.check(new_host / "ledger.zip", migrate.head()).ledger_format == migrate.head()


@pytest.mark.soak
def test_damage_in_the_repository_costs_only_the_folder_that_it_hits(offsite, site, chain):
    folder = store_of(site).folder
    name = offsite.command("run")["name"]
    offsite.damage((folder / chain[2].uuid / "manifest.json").read_bytes())
    for snapshot in chain:
        shutil.rmtree(folder / snapshot.uuid)

    [lost] = offsite.command("unpack", name, site.folder / "ledger.zip", status=1)["items"]

    assert chain[2].uuid in lost["file"]
    assert store_of(site).uuids() == {chain[0].uuid, chain[1].uuid}
