"""A restored backup revives no secret. The tables of the keys stand for the whole backup."""

from pathlib import Path

import pytest

from fleet.ledger.capacity import cluster
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_tokens, samples
from fleet.ledger.records.access import namespace_keys, namespaces, suspensions
from fleet.model.access.actor import FLEET
from fleet.model.errors import Unauthenticated
from fleet.services.access.admin_key import ensure_admin_key
from fleet.services.access.revocation_keeper import WEEK_US
from fleet.services.audit import restored_keys
from fleet.services.conditions import of_keys
from tests.support.ledger.fleet_setup import events_of, execute, node, register
from tests.support.services.key_site import KeySite


@pytest.fixture
def site(db: Database, tmp_path: Path) -> KeySite:
    return KeySite(db, tmp_path)


REVOCATIONS = {
    "delete": lambda site: site.ring.delete("leaked"),
    "rotation": lambda site: site.rotate("leaked"),
    "rotation that ends a grace period": lambda site: (site.rotate("leaked", 600), site.rotate("leaked")),
    "chosen secret": lambda site: site.ring.rotate_to_chosen("leaked", "a chosen secret of enough length"),
    "namespace": lambda site: namespaces.delete(site.db, "shop", by=FLEET),
}


@pytest.mark.parametrize("way", REVOCATIONS)
def test_revoked_key_stays_revoked_and_others_work(site: KeySite, way: str) -> None:
    leaked = site.create("leaked")
    kept = site.create("kept", "system")
    backup = site.back_up()
    REVOCATIONS[way](site)
    site.keeper.merge()

    restored = site.restore(backup)

    assert (restored.revoked_keys, restored.suspended_keys) == (["shop/leaked"], 0)
    assert (site.works(leaked), site.works(kept, "system")) == (False, True)


def test_old_secret_lasts_only_for_its_grace_period(site: KeySite) -> None:
    old = site.create("deploy")
    backup = site.back_up()
    site.rotate("deploy", 600)
    (rotated,) = namespace_keys.listing(site.db, "shop", 9)
    site.keeper.merge()

    site.restore(backup)

    assert site.works(old)
    assert [key.expires_at_us for key in namespace_keys.listing(site.db, "shop", 9)] == [rotated.former_ends_at_us]


def test_both_secrets_of_a_backup_in_a_grace_period_end(site: KeySite) -> None:
    first = site.create("deploy")
    second = site.rotate("deploy", 600)
    backup = site.back_up()
    site.rotate("deploy")
    site.keeper.merge()

    site.restore(backup)

    assert (site.works(first), site.works(second)) == (False, False)


def test_key_that_took_the_name_of_a_deleted_one_stays(site: KeySite) -> None:
    site.create("deploy")
    site.ring.delete("deploy")
    successor = site.create("deploy")
    backup = site.back_up()
    site.keeper.merge()

    assert site.restore(backup).revoked_keys == []
    assert site.works(successor)


def test_tokens_that_were_revoked_replaced_or_removed_stay_void(site: KeySite) -> None:
    db = site.db
    names = ("kept", "removed", "replaced", "revoked")
    for name in names:
        register(db, name)
        node_tokens.store(db, name, f"hash of {name}", by="ann")
    backup = site.back_up()
    samples.remove_node(db, "removed", by=FLEET)
    node_tokens.store(db, "replaced", "new hash", by="ann")
    node_tokens.revoke(db, "revoked", by="ann")
    site.keeper.merge()

    assert site.restore(backup).revoked_nodes == ["removed", "replaced", "revoked"]
    assert [name for name in names if node_tokens.verify(db, name, f"hash of {name}")] == ["kept"]


def test_deleted_admin_key_of_a_host_is_not_registered_again(site: KeySite, tmp_path: Path) -> None:
    other_file = tmp_path / "other.key"
    ensure_admin_key(site.db, other_file, "c2")
    key = other_file.read_text().strip()
    backup = site.back_up()
    site.ring_of("system").delete("admin-file.c2")
    site.keeper.merge()

    site.restore(backup)
    ensure_admin_key(site.db, other_file, "c2")

    assert not site.works(key, "system")


def test_replaced_admin_key_is_known_as_revoked(site: KeySite) -> None:
    leaked = site.admin_key
    backup = site.back_up()
    site.key_file.unlink()
    ensure_admin_key(site.db, site.key_file, "c1")
    site.keeper.merge()

    site.restore(backup)

    assert not site.works(leaked, "system")
    assert restored_keys.is_revoked_file_key(site.db, site.key_file, leaked)
    assert not restored_keys.is_revoked_file_key(site.db, site.key_file, site.admin_key)


@pytest.mark.parametrize("content", [None, "{", '{"revocations": [[1]], "copied_at_us": 1}'])
def test_without_the_record_only_hosts_and_nodes_get_in_until_the_admin_confirms(
    site: KeySite, content: str | None
) -> None:
    db = site.db
    tenant = site.create("deploy")
    operator = site.create("ann", "system")
    token = site.authenticator.login("shop", tenant, "127.0.0.1").token
    register(db, "n1")
    node_tokens.store(db, "n1", "hash", by="ann")
    backup = site.back_up()
    site.record.unlink()
    if content:
        site.record.write_text(content)

    assert site.restore(backup).suspended_keys == 2

    with pytest.raises(Unauthenticated, match=r"suspended.*confirm-keys"):
        site.authenticator.login("shop", tenant, "127.0.0.1")
    with pytest.raises(Unauthenticated):
        site.authenticator.verify(token, "127.0.0.1")
    assert (site.works(operator, "system"), site.works(site.admin_key, "system")) == (False, True)
    assert node_tokens.verify(db, "n1", "hash")
    assert [key.state for key in site.ring.listing(9, "")] == ["suspended"]
    assert [found.sentence[:20] for found in of_keys.probe(db).find()] == ["2 keys are suspended"]

    assert suspensions.confirm(db, by="ann") == [("shop", "deploy"), ("system", "ann")]

    assert (site.works(tenant), site.works(operator, "system")) == (True, True)
    assert (suspensions.confirm(db, by="ann"), list(of_keys.probe(db).find())) == ([], [])
    assert len(events_of(db, "keys confirmed")) == 1


def test_rotation_gives_a_suspended_key_a_working_secret_but_no_grace(site: KeySite) -> None:
    old = site.create("deploy")
    site.record.unlink()
    site.restore(site.back_up())

    new = site.rotate("deploy", 600)

    assert (site.works(old), site.works(new)) == (False, True)


def test_record_that_began_after_a_restore_vouches_only_for_later_backups(site: KeySite) -> None:
    site.create("deploy")
    earlier = site.back_up()
    site.record.unlink()
    site.restore(earlier)
    site.keeper.merge()
    suspensions.confirm(site.db, by="ann")
    later = site.back_up()

    assert site.restore(later).suspended_keys == 0
    assert site.restore(earlier).suspended_keys == 1


@pytest.mark.parametrize("listed_by", ["the backup", "the file"])
def test_file_of_a_stopped_api_does_not_vouch_for_what_a_lost_host_has_revoked(site: KeySite, listed_by: str) -> None:
    leaked = site.create("leaked")
    backup = site.back_up()
    lost = site.start_api("c2")
    if listed_by == "the backup":
        backup = site.back_up()
    else:
        site.keeper.merge_if_due()
    site.ring.delete("leaked")
    lost.after_revocation()

    restored = site.restore(backup)

    assert (restored.missing_hosts, restored.suspended_keys) == (["c2"], 1)
    assert not site.works(leaked)


def test_files_of_all_hosts_are_complete_although_one_api_had_stopped(site: KeySite) -> None:
    other = site.start_api("c2")
    site.start_api("c3")
    leaked = site.create("leaked")
    kept = site.create("kept")
    backup = site.back_up()
    site.ring.delete("leaked")
    other.after_revocation()

    restored = site.restore(backup, "c2", "c3")

    assert (restored.revoked_keys, restored.suspended_keys) == (["shop/leaked"], 0)
    assert (site.works(leaked), site.works(kept)) == (False, True)


def test_file_of_another_ledger_does_not_count_for_its_host(site: KeySite) -> None:
    site.start_api("c2")
    (copy,) = site.copies_of("c2")

    restored = restored_keys.revoke_again(site.db, site.key_file, "ann", [copy._replace(ledger_id="1")])

    assert restored.missing_hosts == ["c2"]


@pytest.mark.parametrize(("weeks", "missing"), [(3, ["c2"]), (5, [])])
def test_host_counts_as_gone_once_a_file_has_seen_it_silent_for_weeks(
    site: KeySite, monkeypatch: pytest.MonkeyPatch, weeks: int, missing: list[str]
) -> None:
    site.start_api("c2")
    backup = site.back_up()
    later_us = cluster.now_us(site.db) + weeks * WEEK_US
    monkeypatch.setattr(cluster, "now_us", lambda _db: later_us)
    assert site.restore(backup).missing_hosts == ["c2"]

    site.keeper.merge()

    assert site.restore(backup).missing_hosts == missing


def test_admin_key_that_only_another_host_knows_as_replaced_is_revoked(site: KeySite) -> None:
    leaked = site.admin_key
    site.key_file.unlink()
    ensure_admin_key(site.db, site.key_file, "c1")
    site.start_api("c2")

    assert restored_keys.is_revoked_file_key(site.db, site.key_file, leaked, site.copies_of("c2"))


def test_record_of_a_host_whose_api_was_down_before_the_backup_counts_as_lost(site: KeySite) -> None:
    site.create("deploy")
    node(site.db, cpus=1)
    assert site.restore(site.back_up()).suspended_keys == 0

    execute(site.db, "UPDATE node_metrics SET updated_at = updated_at + :lag", lag=2 * restored_keys.LAG_US_MAX)

    assert site.restore(site.back_up()).suspended_keys == 1
