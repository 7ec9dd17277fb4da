"""Migrations on real QEMU between hosts that share a folder: no disk is copied, and no clean-up deletes it."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path
from uuid import uuid4

import pytest

from fleet.hypervisor.contract import MigrationSpec
from fleet.ledger.records import operations
from fleet.model.access.actor import FLEET
from fleet.model.disks import DEFAULT_POOL, Disk
from fleet.model.domains.domain import DomainState
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.operations.operation import WorkResult
from fleet.model.operations.progress import no_progress
from fleet.services.operations.deletion.delete import delete_instance
from fleet.storage.markers import marker_key
from tests.hypervisor import libvirt_rig
from tests.hypervisor.host_pair import GUEST, UUID
from tests.hypervisor.libvirt_driver import open_driver
from tests.hypervisor.libvirt_rig import cached_image, use_libvirt
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.operation_steps import assert_stays, begin, carry_on
from tests.support.rigs.rig import Rig
from tests.support.rigs.sites import Outage
from tests.support.services.operation_requests import cancel_operation

pytestmark = pytest.mark.system

hosts = libvirt_rig.hosts
uris = libvirt_rig.uris
rig = libvirt_rig.rig


def guest_on_n1(rig: Rig, uris: dict[str, str], *, mounted: bool = True, declared: bool = True) -> str:
    """Give the rig's nodes real hypervisors, and create a guest."""
    use_libvirt(rig, uris, shared=mounted)
    rig.publish(storage="nfs" if declared else None)
    created = rig.create(memory_mb=64, placement={"node": "n1"})
    assert rig.carry_out(created.operation_id) is WorkResult.DONE
    rig.publish(storage="nfs" if declared else None)
    return created.uuid


def disks(rig: Rig) -> dict[Path, tuple[int, int]]:
    """Each disk's inode and time of change. The guest has no system, so only a copy would write to it."""
    return {path: (path.stat().st_ino, path.stat().st_mtime_ns) for path in rig.folder.rglob("disk.raw")}


def test_shared_disk_survives_round_trip_until_delete(rig: Rig, uris: dict[str, str]) -> None:
    uuid = guest_on_n1(rig, uris)
    before = disks(rig)
    assert len(before) == 1

    for node in ("n2", "n1"):
        rig.publish(storage="nfs")
        operation = begin(rig, uuid, node)
        assert carry_on(rig, operation) is WorkResult.DONE, rig.operation(operation).error
        assert_stays(rig, uuid, node)
        assert disks(rig) == before

    assert carry_on(rig, delete_instance(rig.context, uuid, None, by=FLEET).operation_id) is WorkResult.DONE
    assert list((rig.folder / "guests").iterdir()) == []


def test_no_other_host_removes_a_disk_that_qemu_has_locked(rig: Rig, uris: dict[str, str]) -> None:
    uuid = guest_on_n1(rig, uris)
    own = rig.drivers("n1")
    other = rig.drivers("n2")
    data = Disk(name="data", size_gb=1)
    own.add_disk(uuid, data)

    with pytest.raises(HypervisorError, match=r"has locked disk\.raw"):
        other.delete(uuid)
    with pytest.raises(HypervisorError, match=r"has locked data\.data\.qcow2"):
        other.delete_disk(uuid, data)

    assert len(disks(rig)) == 1
    assert [disk.name for disk in own.stored_data_disks(uuid, [DEFAULT_POOL])] == ["data"]
    assert own.foreign_markers(uuid, [DEFAULT_POOL]) == {DEFAULT_POOL: []}
    other.mark_folders(uuid, [DEFAULT_POOL])
    assert own.foreign_markers(uuid, [DEFAULT_POOL]) == {DEFAULT_POOL: [marker_key(other.migration_uri)]}


def test_evacuation_waits_for_the_lock_and_keeps_the_disk_at_its_deadline(rig: Outage, uris: dict[str, str]) -> None:
    uuid = guest_on_n1(rig, uris)
    before = disks(rig)
    rig.elect()

    overdue = rig.run(rig.evacuate(), rounds=3)  # the guest still runs, and QEMU's lock protects its disk
    for table in ("tasks", "operations"):
        execute(rig.db, f"UPDATE {table} SET deadline_at = 1")
    overdue = rig.step(overdue)
    rig.work()  # ends the operation
    rig.work()  # cleans up
    assert (overdue.state, rig.homes(uuid), disks(rig)) == ("failed", ["n1"], before)
    assert overdue.reason.endswith('has locked disk.raw (QEMU: Failed to get "write" lock)')

    task = rig.run(rig.evacuate(), rounds=3)
    (move,) = task.moves
    assert (move.state, move.attempts, rig.operation(move.operation_id or "").attempts) == ("moving", 1, 0)
    rig.driver("n1").stop(uuid, force=True)
    assert rig.run(task).state == "done"
    rig.revive(storage="nfs")

    assert (rig.states("n1"), rig.states("n2"), disks(rig)) == ({}, {"i": "running"}, before)


def test_rebuild_sets_the_old_disk_aside_and_leaves_a_stopped_guest_off(rig: Outage, uris: dict[str, str]) -> None:
    uuid = guest_on_n1(rig, uris, mounted=False, declared=False)
    before = list(disks(rig).values())
    rig.elect()
    rig.stop(uuid)

    assert rig.run(rig.evacuate(rebuild=True)).state == "done"
    rig.revive()

    assert (rig.states("n1"), rig.states("n2")) == ({}, {"i": "shut_off"})
    assert [disk for path, disk in disks(rig).items() if ".evacuated-" in path.parent.name] == before


def test_destination_failure_keeps_guest_and_shared_disk(rig: Rig, uris: dict[str, str]) -> None:
    uuid = guest_on_n1(rig, uris)
    before = disks(rig)
    operation = begin(rig, uuid, "n2")
    assert rig.carry_out(operation) is WorkResult.REDIRECTED
    (rig.folder / "guests" / uuid / "seed.iso").unlink()  # the destination cannot start its QEMU without it

    assert carry_on(rig, operation) is WorkResult.FAILED

    assert_stays(rig, uuid, "n1")
    assert disks(rig) == before
    assert [found.state for found in rig.driver("n1").domains()] == [DomainState.RUNNING]


@pytest.mark.parametrize("mounted", [True, False])
def test_wrong_node_storage_fails_migration_and_keeps_disk(rig: Rig, uris: dict[str, str], mounted: bool) -> None:
    uuid = guest_on_n1(rig, uris, mounted=mounted, declared=not mounted)
    before = disks(rig)
    cancelled = begin(rig, uuid, "n2")
    assert operations.lease(rig.db, cancelled, "dies before it prepares", 600)  # so the destination gets a clean-up
    execute(rig.db, "UPDATE operations SET lease_expires_at = 0 WHERE state = 'running'")
    cancel_operation(rig.context, cancelled)
    assert_stays(rig, uuid, "n1")
    operation = begin(rig, uuid, "n2")

    assert carry_on(rig, operation) is WorkResult.FAILED

    assert "NODE_STORAGE" in (rig.operation(operation).error or "")
    assert_stays(rig, uuid, "n1")
    assert disks(rig) == before


def test_old_copy_on_destination_is_not_taken_for_shared_disk(rig: Rig, uris: dict[str, str]) -> None:
    uuid = guest_on_n1(rig, uris, mounted=False)
    old = rig.folder / "n2/guests" / uuid
    old.mkdir(parents=True)
    (old / "disk.raw").touch()
    operation = begin(rig, uuid, "n2")

    assert [rig.carry_out(operation) for _ in range(2)] == [WorkResult.REDIRECTED, WorkResult.FAILED]

    assert "do not share" in (rig.operation(operation).error or "")


@pytest.mark.soak
def test_sleeping_guest_and_its_fork_restart_on_image_of_another_node(uris: dict[str, str], tmp_path: Path) -> None:
    a, b = (open_driver(uri, tmp_path / name, migration_uri=uri, shared=tmp_path) for name, uri in uris.items())
    source = replace(GUEST, boot=cached_image(tmp_path))
    copy, *later = (replace(source, uuid=str(uuid4()), name=f"copy{number}") for number in range(3))
    a.create(source)
    a.save(UUID, no_progress, lambda: False)
    a.copy_disk(UUID, copy, no_progress, lambda: False)
    a.create(copy)
    a.stop(copy.uuid, force=True)
    shutil.rmtree(tmp_path / "n1/images")

    for spec in (source, copy):
        b.receive(spec, shared_pools=frozenset([DEFAULT_POOL]))
        b.create(replace(spec, reuses_disk=True, starts=spec is copy))
        a.delete(spec.uuid, keep_disks=True)
    for spec, new in zip((source, copy), later, strict=True):
        b.copy_disk(spec.uuid, new, no_progress, lambda: False)
        b.create(new)
    b.start(UUID)
    b.save(UUID, no_progress, lambda: False)
    b.start(UUID)

    assert (a.domains(), [found.state for found in b.domains()]) == ([], 4 * [DomainState.RUNNING])


def test_stopped_guest_moves_and_starts_on_image_of_its_new_node(uris: dict[str, str], tmp_path: Path) -> None:
    a, b = (open_driver(uri, tmp_path / name, migration_uri=uri, shared=tmp_path) for name, uri in uris.items())
    spec = replace(GUEST, boot=cached_image(tmp_path))
    a.create(spec)
    a.stop(UUID, force=True)
    abilities = b.abilities()
    assert abilities is not None
    assert abilities.landing is not None

    b.receive(spec, shared_pools=frozenset([DEFAULT_POOL]))
    a.migrate(MigrationSpec(UUID, abilities.landing, running=False, shared_pools=frozenset([DEFAULT_POOL])))

    assert (a.has_own_copy(UUID), b.has_own_copy(UUID)) == (False, False)
    shutil.rmtree(tmp_path / "n1/images")
    b.stop(UUID, force=True)
    b.start(UUID)
    assert [found.state for found in (*a.domains(), *b.domains())] == [DomainState.RUNNING]


def test_failed_create_removes_its_own_files_but_not_disk_of_another_node(uris: dict[str, str], tmp_path: Path) -> None:
    a, b = (open_driver(uri, tmp_path / name, migration_uri=uri, shared=tmp_path) for name, uri in uris.items())
    broken = replace(GUEST, machine="no-such-machine")
    with pytest.raises(HypervisorError):
        a.create(broken)
    assert not (tmp_path / "guests" / UUID).exists()
    b.create(GUEST)

    with pytest.raises(HypervisorError):
        a.create(broken)

    assert (tmp_path / "guests" / UUID / "disk.raw").exists()
