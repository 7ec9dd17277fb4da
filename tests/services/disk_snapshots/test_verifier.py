"""The verification of stored files, and what follows from damage."""

import errno
import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config, leases
from fleet.model.access.actor import FLEET
from fleet.model.base.units import MIB
from fleet.model.errors import Conflict, DatabaseUnavailable
from fleet.services.access.authentication import Caller
from fleet.services.conditions import of_snapshots
from fleet.services.disk_snapshots import verification, verifier
from fleet.services.disk_snapshots.verifier import Verifier
from fleet.services.tasks import evacuate, evacuation_snapshots
from tests.support.api.api_client import client_for
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs import sites
from tests.support.rigs.chains import (
    Guest,
    file_of,
    flip_a_bit,
    spoiled,
    stopped_guest,
    verify,
)
from tests.support.rigs.disk_snapshots import listed, store_of
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
DAY_US = 86_400 * 10**6


@pytest.fixture
def guest(site: Outage) -> Guest:
    return stopped_guest(site)


@pytest.fixture
def read(monkeypatch: pytest.MonkeyPatch) -> list[Path]:
    """The files that a verifier has begun to read."""
    paths = []
    sha256_from_disk = verifier._sha256_from_disk
    monkeypatch.setattr(verifier, "_sha256_from_disk", lambda path: paths.append(path) or sha256_from_disk(path))
    return paths


def let_days_pass(site: Outage, days: int) -> None:
    passed_us = days * DAY_US
    execute(site.db, f"UPDATE snapshot_checks SET checked_at = checked_at - {passed_us}")
    execute(
        site.db,
        f"UPDATE disk_snapshots SET created_at = created_at - {passed_us}, verified_at = verified_at - {passed_us}",
    )


def weekly_round(site: Outage) -> None:
    Verifier(site.context, weekly_after_seconds=0).work_off()


def conditions(site: Outage) -> list:
    return [*of_snapshots.damage_probe(site.db).find(), *of_snapshots.backlog_probe(site.db).find()]


def damage_events(site: Outage) -> list[str]:
    query = "SELECT message FROM events WHERE message IN ('snapshot damaged', 'snapshot repaired') ORDER BY at, id"
    return [row["message"] for row in rows(site.db, query)]


@pytest.mark.parametrize("damage", ["altered", "missing", "wrong_size"])
def test_damage_spoils_the_descendants_until_the_file_is_back(site: Outage, guest: Guest, damage: str) -> None:
    guest.take("base")
    hidden = guest.take("hidden")
    guest.take("child")
    last = guest.take("last")
    guest.delete(hidden)
    path = file_of(site, hidden)
    sound = path.read_bytes()
    {"altered": flip_a_bit, "missing": Path.unlink, "wrong_size": lambda path: os.truncate(path, 9)}[damage](path)

    verify(site, last)
    verify(site, last)

    assert spoiled(site) == {"child", "last"}
    shown = client_for(site.context).get("/snapshots/last").json()
    assert shown["damaged_files"] == [{"snapshot_uuid": hidden.uuid, "file": "disk.increment.qcow2", "damage": damage}]
    (condition,) = conditions(site)
    assert "spoils child, last in namespace system. The last good snapshot of instance i0 is base" in condition.sentence

    path.write_bytes(sound)
    verify(site, last)
    assert (spoiled(site), conditions(site)) == (set(), [])
    assert damage_events(site) == ["snapshot damaged", "snapshot repaired"]


def test_evacuation_passes_over_spoiled_snapshots(site: Outage, guest: Guest) -> None:
    base = guest.take("base")
    last = guest.take("last")
    flip_a_bit(file_of(site, last))
    verify(site, last)
    site.kill("n1")

    task = evacuate.preview(site.context, "n1", restore=True)
    assert task.moves[0].details["snapshot"] == base.uuid
    with pytest.raises(Conflict, match="snapshot last is damaged"):
        evacuation_snapshots.resolve(site.context, task, {guest.uuid: "last"})

    flip_a_bit(file_of(site, base))
    verify(site, base)
    assert "its snapshot last is damaged" in evacuate.preview(site.context, "n1", restore=True).moves[0].why
    assert [condition.severity for condition in conditions(site)] == ["critical", "critical"]


def test_each_file_is_read_once_a_week(site: Outage, guest: Guest, read: list[Path]) -> None:
    base = guest.take()
    guest.take()
    guest.delete(base)
    files = sorted([*store_of(site).folder.glob("*/*.qcow2"), *store_of(site).folder.glob("*/*.sums")])

    for days, expected in ((5, []), (2, files), (5, []), (2, files)):
        read.clear()
        let_days_pass(site, days)
        weekly_round(site)
        assert sorted(read) == expected

    execute(site.db, "UPDATE disk_snapshots SET verified_at = NULL")  # as after a rebuild
    read.clear()
    weekly_round(site)
    assert (read, conditions(site)) == ([], [])
    let_days_pass(site, 10)
    assert [condition.kind for condition in conditions(site)] == ["snapshots_unverified"]


def test_requests_share_their_files_and_survive_a_restart(site: Outage, guest: Guest, read: list[Path]) -> None:
    snapshots = [guest.take() for _ in range(3)]
    for snapshot in snapshots:
        verification.request(site.context, snapshot, is_admin=True, by=FLEET)

    stopping = Verifier(replace(site.context, sleep=lambda _seconds: len(read) == 3 and stopping.stop()))
    stopping.work_off()
    Verifier(site.context).work_off()

    assert (len(read), len(set(read)), read[2]) == (7, 6, read[3])
    assert [snapshot.verify_requested_at_us for snapshot in listed(site)] == [None] * 3


def test_outage_of_the_ledger_does_not_begin_a_file_again(
    site: Outage, guest: Guest, read: list[Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    snapshot = guest.take()
    verification.request(site.context, snapshot, is_admin=True, by=FLEET)
    monkeypatch.setattr(verifier, "RENEW_SECONDS", 0.0)
    failures = [DatabaseUnavailable("a failover")] * 3
    renew = leases.renew

    def renew_after_the_failover(*arguments) -> bool:
        if failures:
            execute(site.db, "UPDATE job_leases SET expires_at = 1")
            raise failures.pop()
        return renew(*arguments)

    monkeypatch.setattr(leases, "renew", renew_after_the_failover)
    Verifier(replace(site.context, sleep=lambda _seconds: None)).work_off()

    assert (failures, len(read)) == ([], len(snapshot.contents))
    assert listed(site)[0].verified_at_us is not None


def test_reading_keeps_to_the_rate_and_to_the_lease(site: Outage, guest: Guest, read: list[Path]) -> None:
    snapshot = guest.take()
    cluster_config.store(site.db, "SNAPSHOT_VERIFY_RATE_MB", "2", by=FLEET)
    site.context.configuration.forget()
    pauses = []
    ctx = replace(site.context, elapsed=lambda: 0.0, sleep=pauses.append)
    verification.request(ctx, snapshot, is_admin=True, by=FLEET)

    other = leases.acquire(site.db, verifier.LEASE, "other host", 3600)
    Verifier(ctx).work_off()
    assert read == []

    leases.drop(site.db, other)
    Verifier(ctx).work_off()
    assert sum(pauses) == pytest.approx(snapshot.stored_bytes / (2 * MIB))
    assert leases.holder_of(site.db, verifier.LEASE) is None


def test_store_that_vanishes_or_fails_is_no_damage(
    site: Outage, guest: Guest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    snapshot = guest.take("only")
    folder = store_of(site).folder
    verification.request(site.context, snapshot, is_admin=True, by=FLEET)

    def unmount(_seconds: float) -> None:
        if not (tmp_path / "away").exists():
            shutil.move(folder, tmp_path / "away")
            folder.mkdir()

    with pytest.raises(Conflict, match="has none of the latest snapshots"):
        Verifier(replace(site.context, sleep=unmount)).work_off()
    shutil.rmtree(folder)
    shutil.move(tmp_path / "away", folder)
    error = OSError(errno.ESTALE, "Stale file handle")

    def fail(_path: Path):
        raise error

    monkeypatch.setattr(verifier, "_sha256_from_disk", fail)
    with pytest.raises(Conflict, match="Stale file handle"):
        Verifier(site.context).work_off()
    assert spoiled(site) == set()

    error = OSError(errno.EIO, "Input/output error")
    Verifier(site.context).work_off()
    assert spoiled(site) == {"only"}


def test_damaged_manifest_is_written_again(site: Outage, guest: Guest) -> None:
    base = guest.take()
    last = guest.take()
    guest.delete(base)
    store = store_of(site)
    before = [store.manifest(snapshot.uuid) for snapshot in (base, last)]
    (store.folder / base.uuid / "manifest.json").unlink()
    path = store.folder / last.uuid / "manifest.json"
    path.write_text(path.read_text().replace(last.sha256, "0" * 64))

    verify(site, last)

    assert [store.manifest(snapshot.uuid) for snapshot in (base, last)] == before


def test_tenant_has_few_requests_and_only_for_its_own_snapshots(site: Outage, guest: Guest) -> None:
    for name in ("a", "b", "c"):
        guest.take(name)
    namespaces.ensure(site.db, "ci")
    tenant = client_for(site.context, lambda: Caller(namespace="ci", key="test"))
    assert tenant.post("/snapshots/a/verify").status_code == 404
    execute(site.db, "UPDATE disk_snapshots SET namespace = 'ci'")

    answers = [tenant.post(f"/snapshots/{name}/verify") for name in ("a", "b", "a", "c")]

    assert [answer.status_code for answer in answers] == [202, 202, 202, 409]
    assert (answers[0].json()["verifying"], answers[3].json()["state"]) == (True, "verify_limit")
    assert client_for(site.context).post("/snapshots/c/verify?namespace=ci").status_code == 202
