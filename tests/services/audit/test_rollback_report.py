"""What `fleet ctl check-rollback` lists."""

import json

import pytest

from fleet.ledger.records.access import namespaces
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.model.access.actor import FLEET
from fleet.model.instances.stored_request import StoredRequest
from fleet.services.audit.earlier_releases import MANIFEST_FORMATS, REQUEST_FIELDS
from fleet.services.disk_snapshots.store import FORMAT_MAX, MANIFEST, Manifest
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.ledger.upgrades import LAST_FORMAT, upgrade_site

RUNNING = "SELECT uuid FROM instances WHERE state = 'running' ORDER BY uuid"


@pytest.fixture
def site(sqlite_url, tmp_path, monkeypatch, capsys):
    with upgrade_site(sqlite_url, tmp_path, monkeypatch, capsys) as made:
        yield made


def test_each_change_is_listed_but_nothing_that_fleet_measures(site):
    site.load()
    site.upgrade()
    moved, resized, deleted, reported, *_ = (row["uuid"] for row in rows(site.db, RUNNING))
    for uuid, values in (
        (moved, "node_id = node_id + 1, revision = 7"),
        (resized, "cpus = cpus + 1"),
        (deleted, "state = 'deleted'"),
        (reported, "guest = '{{}}', updated_at = 7"),
    ):
        execute(site.db, f"UPDATE instances SET {values} WHERE uuid = '{uuid}'")
    execute(site.db, "UPDATE nodes SET heard_at = 7, updated_at = 7")
    execute(site.db, "UPDATE node_metrics SET sample_at = 7")
    execute(site.db, "UPDATE nodes SET scheduling = 'cordoned' WHERE name = 'sim-a'")
    namespaces.create(site.db, "later", by=FLEET)
    site.succeeds("set-config", "SNAPSHOT_RATE_MB", "77")
    before = site.contents()

    checked = site.ctl("check-rollback")

    assert (checked.code, checked.json["unreadable"], site.contents()) == (1, [], before)
    listed = [row for row in checked.json["changes"] if row["change"] != "open in the backup"]
    assert {(row["kind"], row["name"].rpartition("(")[2].rstrip(")"), row["change"]) for row in listed} == {
        ("instance", moved, "moved"),
        ("instance", resized, "resized"),
        ("instance", deleted, "removed"),
        ("node", "sim-a", "changed: scheduling"),
        ("namespace", "later", "added"),
        ("setting", "SNAPSHOT_RATE_MB", "added"),
    }
    open_work = "SELECT 1 FROM operations WHERE finished_at IS NULL UNION ALL SELECT 1 FROM tasks WHERE active"
    assert len(checked.json["changes"]) - len(listed) == len(rows(site.db, open_work))
    assert "it is forgotten; add it again" in site.ctl("check-rollback", as_json=False).out


@pytest.mark.parametrize(
    ("ledger_format", "manifest_format", "kinds"),
    [
        ("r0022", 3, ["instance", "instance", "snapshot", "image"]),
        ("r0027", 3, ["instance", "snapshot"]),
        (LAST_FORMAT, 3, []),
        (LAST_FORMAT, 5, ["snapshot"]),
    ],
)
def test_what_is_unreadable_depends_on_the_earlier_release(site, ledger_format, manifest_format, kinds):
    site.load(ledger_format)
    uuid = rows(site.db, "SELECT uuid FROM disk_snapshots WHERE state = 'ready'")[0]["uuid"]
    execute(site.db, "UPDATE disk_snapshots SET state = 'creating' WHERE uuid = :uuid", uuid=uuid)
    site.upgrade()
    execute(site.db, "UPDATE disk_snapshots SET state = 'ready' WHERE uuid = :uuid", uuid=uuid)
    noted = rows(site.db, RUNNING)[0]["uuid"]
    execute(site.db, "UPDATE instances SET request = JSON_SET(request, '$.notes', 'hi') WHERE uuid = :id", id=noted)
    execute(site.db, "UPDATE images SET id = 'new' WHERE id = (SELECT MIN(id) FROM images WHERE removed_at IS NULL)")
    assert "missing or damaged" in json.dumps(site.ctl("check-rollback").json["unreadable"])
    folder = site.folder / "snapshots" / uuid
    folder.mkdir(parents=True)
    manifest = Manifest(format=manifest_format, snapshot=disk_snapshots.get(site.db, uuid), image=None)
    (folder / MANIFEST).write_text(manifest.model_dump_json())

    unreadable = site.ctl("check-rollback").json["unreadable"]

    assert [row["kind"] for row in unreadable if row["kind"] != "node"] == kinds
    assert ("sim-a" in [row["name"] for row in unreadable]) == (ledger_format < LAST_FORMAT)


@pytest.mark.parametrize(("guest", "problem"), [('{"machine": "q35"}', "may lose its filter"), (None, "may skip it")])
def test_only_a_simulated_guest_may_be_skipped_for_its_basic_filter(site, guest, problem):
    site.load(LAST_FORMAT)
    site.upgrade()
    uuid = rows(site.db, RUNNING)[0]["uuid"]
    add_filter = "JSON_SET(request, '$.basic_filters', JSON_ARRAY(0))"
    execute(
        site.db, f"UPDATE instances SET request = {add_filter}, guest = :guest WHERE uuid = :id", guest=guest, id=uuid
    )

    [unreadable] = site.ctl("check-rollback").json["unreadable"]

    assert problem in unreadable["problem"]


def test_each_stored_form_names_the_first_release_that_reads_it():
    fields = {name for names in REQUEST_FIELDS.values() for name in names}

    assert set(StoredRequest.__annotations__) <= fields, "add it to services/audit/earlier_releases.py"
    assert set(MANIFEST_FORMATS) == set(range(1, FORMAT_MAX + 1))
