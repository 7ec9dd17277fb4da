"""`fleet ctl roll-back-ledger` after the new release has written, after interruptions, and with bad input."""

import io
import shutil
from pathlib import Path

import pytest

from fleet.cli.outcome import INTERRUPTED, USAGE
from fleet.ledger.backup import dump
from fleet.ledger.db import migrate
from fleet.ledger.nodes import node_tokens
from fleet.ledger.records.access import namespace_keys, namespaces
from fleet.ledger.upgrades import spared
from fleet.model.access.actor import FLEET
from fleet.services.access.revocation_keeper import RevocationKeeper
from fleet.services.audit import upgrade_archives
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.ledger.upgrades import LAST_FORMAT, interrupt, upgrade_site

pytestmark = pytest.mark.system

ON_MARIADB = pytest.mark.parametrize("ledger_url", ["mariadb"], indirect=True)
ON_SQLITE = pytest.mark.parametrize("ledger_url", ["sqlite"], indirect=True)


@pytest.fixture
def site(ledger_url, tmp_path, monkeypatch, capsys):
    with upgrade_site(ledger_url, tmp_path, monkeypatch, capsys) as made:
        made.load()
        yield made


def interrupted_rollback(site, backup, module, name, replacement=interrupt):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, name, replacement)
        assert site.ctl("roll-back-ledger", backup, "--daemons-stopped").code == INTERRUPTED


def test_repeat_loads_nothing_and_keeps_the_verdict(site):
    backup = site.upgrade()
    namespaces.create(site.db, "later", by=FLEET)

    first = site.roll_back(backup)
    assert (first["is_unchanged"], first["is_loaded_now"], first["needs_after_restore"]) == (False, True, True)
    assert site.roll_back(backup) == first | {"is_loaded_now": False}
    site.write_event("database restored")
    written = site.contents()

    assert site.roll_back(backup) == first | {"is_loaded_now": False, "needs_after_restore": False}
    assert site.contents() == written
    checked = site.ctl("check-rollback")
    assert (checked.code, checked.json["state"], checked.json["present_format"]) == (4, "loaded", LAST_FORMAT)


@ON_MARIADB
@pytest.mark.parametrize("is_unchanged", [False, True])
def test_load_that_was_cut_off_is_repeated_with_the_same_verdict(site, is_unchanged):
    def load_half(db, source, **options):
        script = source.read()
        load(db, io.BytesIO(script[: script.index(b"DROP TABLE IF EXISTS `leases`")]), **options)
        interrupt()

    before = site.contents()
    backup = site.upgrade()
    if not is_unchanged:
        namespaces.create(site.db, "later", by=FLEET)
    load = dump.load
    interrupted_rollback(site, backup, dump, "load", load_half)

    checked = site.succeeds("check-rollback")
    assert (checked["state"], checked["is_written"]) == ("loading", not is_unchanged)
    for command in (["migrate-db"], ["upgrade-ledger", site.backups]):
        assert "a rollback was interrupted" in site.ctl(*command).out
    undone = site.roll_back(backup)

    assert (undone["is_unchanged"], site.contents()) == (is_unchanged, before)
    assert set(site.backups.iterdir()) == {Path(backup), Path(undone["saved"])}


def test_what_was_revoked_since_the_upgrade_stays_revoked(site):
    db = site.db
    ordinary, *others = rows(db, "SELECT namespace, name FROM namespace_keys ORDER BY namespace DESC, name")
    read_only = rows(db, "SELECT namespace, name FROM read_only_keys")[0]
    node = rows(db, "SELECT name FROM nodes WHERE state <> 'deleted'")[0]["name"]
    execute(db, "UPDATE nodes SET token_hash = 'leaked' WHERE name = :name", name=node)
    backup = site.upgrade()
    for key in (ordinary, read_only):
        assert namespace_keys.delete_key(db, by=FLEET, **key)
    assert node_tokens.revoke(db, node, by="ann")

    site.roll_back(backup)

    assert rows(db, "SELECT namespace, name FROM namespace_keys ORDER BY namespace DESC, name") == others
    assert read_only not in rows(db, "SELECT namespace, name FROM read_only_keys")
    assert not rows(db, "SELECT 1 FROM nodes WHERE token_hash = 'leaked'")


@ON_SQLITE
def test_restore_without_a_record_suspends_keys_until_one_command_confirms_them(site):
    site.upgrade()

    assert "fleet ctl confirm-keys" in site.ctl("after-restore", "--daemons-stopped").err
    suspended = site.succeeds("confirm-keys", "--dry-run")["items"]

    assert suspended
    assert site.succeeds("confirm-keys")["items"] == [key | {"state": "active"} for key in suspended]
    assert site.succeeds("confirm-keys", "--dry-run")["items"] == []


@ON_MARIADB
def test_restore_takes_the_records_of_other_hosts(site, tmp_path):
    site.upgrade()
    for host in ("c2", "c3"):
        (tmp_path / host).mkdir()
        RevocationKeeper(site.db, tmp_path / host / "admin.key", host).merge()
    records = [path.read_text() for path in sorted(tmp_path.glob("c?/revocations-*.json"))]
    backup = site.succeeds("backup", tmp_path / "daily")["archive"]
    joined = tmp_path / "joined"

    joined.write_text("".join(records))
    site.succeeds("load-backup", backup, "--daemons-stopped", "--revocations", joined)
    assert site.succeeds("confirm-keys", "--dry-run")["items"] == []

    joined.write_text(records[0])
    partial = site.ctl("after-restore", "--daemons-stopped", "--revocations", joined)
    assert "control hosts are missing: c3" in partial.err
    assert site.succeeds("confirm-keys", "--dry-run")["items"]


@ON_MARIADB
def test_saved_ledger_takes_the_rollback_back(site):
    backup = site.upgrade()
    namespaces.create(site.db, "later", by=FLEET)

    site.succeeds("load-backup", site.roll_back(backup)["saved"], "--daemons-stopped")

    assert rows(site.db, "SELECT 1 FROM namespaces WHERE name = 'later'")
    assert site.ctl("check-rollback").json["archive"] == backup


@ON_SQLITE
def test_new_daemons_that_write_before_the_load_begins_change_the_verdict(site):
    backup = site.upgrade()
    interrupted_rollback(site, backup, upgrade_archives, "load")
    namespaces.create(site.db, "later", by=FLEET)

    assert site.ctl("check-rollback").code == 1
    assert not site.roll_back(backup)["is_unchanged"]


@ON_SQLITE
def test_old_daemons_that_write_before_the_load_is_recorded_stop_a_repeat(site):
    backup = site.upgrade()
    interrupted_rollback(site, backup, spared, "keep")
    site.write_event()
    written = site.contents()

    assert "a daemon has written since" in site.ctl("roll-back-ledger", backup, "--daemons-stopped").out
    assert site.contents() == written


def test_deletions_that_were_taken_back_do_not_return(site):
    failed, continued = rows(site.db, "SELECT * FROM operations WHERE kind = 'delete' AND finished_at IS NULL")
    fetched, gone, *_ = (row["uuid"] for row in rows(site.db, "SELECT uuid FROM disk_snapshots WHERE state = 'ready'"))
    execute(site.db, "UPDATE disk_snapshots SET state = 'deleted', pinned = 0 WHERE uuid IN :all", all=[fetched, gone])
    backup = site.upgrade()
    execute(site.db, "UPDATE operations SET state = 'failed' WHERE uuid = :uuid", uuid=failed["uuid"])
    execute(site.db, "UPDATE instances SET state = 'running' WHERE uuid = :uuid", uuid=failed["instance_uuid"])
    execute(site.db, "UPDATE disk_snapshots SET state = 'ready' WHERE uuid = :uuid", uuid=fetched)
    listed = site.ctl("check-rollback").json["changes"]
    assert [continued["uuid"] in row["name"] for row in listed if row["effect"] == "it continues"] == [True]

    site.roll_back(backup)

    def states(table, *uuids):
        return [rows(site.db, f"SELECT state FROM {table} WHERE uuid = '{uuid}'")[0]["state"] for uuid in uuids]

    assert states("operations", failed["uuid"], continued["uuid"]) == ["cancelled", "pending"]
    assert states("instances", failed["instance_uuid"], continued["instance_uuid"]) == ["error", "deleting"]
    assert states("disk_snapshots", fetched, gone) == ["creating", "deleted"]


@ON_SQLITE
def test_only_the_sound_backup_of_the_upgrade_is_loaded(site, tmp_path):
    backup = Path(site.upgrade())
    other = shutil.copy(backup, tmp_path / "other.zip")
    damaged = tmp_path / backup.name
    damaged.write_bytes(backup.read_bytes()[:-200])

    assert site.ctl("roll-back-ledger", backup).code == USAGE
    for path, problem in (
        (other, "the last upgrade is"),
        (damaged, "damaged"),
        (tmp_path / "no" / backup.name, "read"),
    ):
        refused = site.ctl("roll-back-ledger", path, "--daemons-stopped")
        assert (refused.code, problem in refused.out) == (1, True), refused
    assert migrate.current(site.db) == migrate.head()

    assert site.roll_back(shutil.copy(backup, damaged))["is_unchanged"]
