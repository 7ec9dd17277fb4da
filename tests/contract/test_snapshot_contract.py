"""The contract of snapshots. libvirt's test driver has no disks, so it takes no part."""

from __future__ import annotations

import io
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.disk_stream.chain import StoredDisk
from fleet.disk_stream.stored_file import StoredFile
from fleet.hypervisor.contract import DiskSource, Hypervisor
from fleet.hypervisor.simulated.driver import simulated_hypervisor
from fleet.model.base.units import GIB
from fleet.model.disks import ROOT
from fleet.model.domains.domain import DomainState, StopCause
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.image import ImageFormat
from fleet.model.operations.progress import never, no_progress
from fleet.storage.formats.empty_qcow2 import write_empty_qcow2
from fleet.storage.formats.image_file import read_facts
from tests.hypervisor.libvirt_driver import load_binding, open_driver
from tests.hypervisor.snapshot_files import BOOT_SECTOR, content_of, copied, incoming, qcow2_of, stored, take_snapshot
from tests.support.storage.stored_disks import chain_of, stored_file, sums_of

UUID = "8d1c7b1e-0000-4000-8000-000000000001"
SPEC = DomainSpec(uuid=UUID, name="web", cpus=1, memory_mb=16, disk_gb=2, request={"sleep_after_idle_seconds": 60})
RESTORED = replace(SPEC, own_disk=True)


@pytest.fixture(params=["simulated", pytest.param("QEMU", marks=pytest.mark.system)])
def driver(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Hypervisor]:
    if request.param == "simulated":
        yield simulated_hypervisor(tmp_path / "state", "n1")
        return
    request.getfixturevalue("qemu_img")
    load_binding(request.getfixturevalue("host_packages"))
    uri = request.getfixturevalue("libvirt_host").uri
    made = open_driver(uri, tmp_path)
    yield made
    made.delete(UUID)


def state(driver: Hypervisor) -> tuple[DomainState, bool]:
    """Return the state of the only domain, and whether it has saved memory."""
    [domain] = driver.domains()
    return domain.state, domain.stopped_by == StopCause.SAVED


def empty_disk(folder: Path, disk_gb: int = 1, base: Path | None = None) -> bytes:
    write_empty_qcow2(folder / "made.qcow2", disk_gb * GIB, base)
    return (folder / "made.qcow2").read_bytes()


def test_copy_serves_the_whole_disk_and_leaves_the_guest_running(driver: Hypervisor) -> None:
    driver.create(SPEC)

    for _ in ("once", "repeated"):
        with driver.copy_out(UUID, never) as copy:
            content = qcow2_of(copy.disks[ROOT])
        facts = read_facts(io.BytesIO(content), "the copy", len(content))
        assert (facts.format, facts.disk_bytes) == (ImageFormat.QCOW2, 2 * GIB)
        assert (copy.variables, copy.frozen) == (None, False)
        assert state(driver) == (DomainState.RUNNING, False)
        driver.discard_copy(UUID)

    driver.delete(UUID)
    with pytest.raises(HypervisorError) as caught:
        copied(driver, UUID)
    assert caught.value.fault is Fault.NO_SUCH_DOMAIN


def test_copy_keeps_saved_memory_and_restore_discards_it(driver: Hypervisor) -> None:
    driver.create(SPEC)
    driver.save(UUID, no_progress, never)

    source = take_snapshot(driver, UUID)
    assert state(driver) == (DomainState.SHUT_OFF, True)
    assert not driver.guest(UUID).traits.own_disk

    for _ in ("once", "repeated"):
        driver.install_disk(RESTORED, source, no_progress, never, replaces=True)
        assert state(driver) == (DomainState.SHUT_OFF, False)
        assert driver.guest(UUID).traits.own_disk

    driver.start(UUID)
    with pytest.raises(HypervisorError, match="web is running"):
        driver.install_disk(RESTORED, source, no_progress, never, replaces=True)


def test_create_from_a_smaller_snapshot_can_be_repeated(driver: Hypervisor, tmp_path: Path) -> None:
    source = DiskSource({ROOT: stored(empty_disk(tmp_path))})
    with pytest.raises(HypervisorError) as caught:
        driver.install_disk(RESTORED, source, no_progress, never, replaces=True)
    assert caught.value.fault is Fault.NO_SUCH_DOMAIN

    driver.install_disk(RESTORED, source, no_progress, never)
    driver.create(RESTORED)
    unread = DiskSource({ROOT: StoredDisk([StoredFile(GIB, "", lambda *_: pytest.fail("the domain has its disk"))])})
    driver.install_disk(RESTORED, unread, no_progress, never)
    driver.create(RESTORED)

    assert state(driver) == (DomainState.RUNNING, False)
    assert driver.sizes(UUID).current.disk_gb == 2
    assert driver.guest(UUID).traits.own_disk


def test_disk_size_is_read_from_the_disk_in_every_state(driver: Hypervisor) -> None:
    driver.create(SPEC)
    assert driver.disk_sizes()[UUID][ROOT] == 2
    driver.resize(UUID, driver.sizes(UUID).current._replace(disk_gb=3))
    assert driver.disk_sizes()[UUID][ROOT] == 3
    driver.stop(UUID, force=True)
    assert driver.disk_sizes()[UUID][ROOT] == 3


def test_bad_snapshot_or_cancel_changes_nothing(driver: Hypervisor, tmp_path: Path) -> None:
    good = stored(empty_disk(tmp_path))
    content = content_of(good)
    other_sums = stored_file(sums_of(GIB, {3: b"new"}))
    problems = {
        "a file ends after": DiskSource({ROOT: StoredDisk([replace(stored_file(content[:100]), size_bytes=GIB)])}),
        "its SHA-256 is": DiskSource({ROOT: StoredDisk([stored_file(content, "0" * 64)])}),
        "differs from its sum": DiskSource({ROOT: replace(chain_of([(GIB, {3: b"old"})]), sums=other_sums)}),
        "has 3 of its 4 bytes": DiskSource({ROOT: good}, variables=replace(incoming(b"vars"), chunks=lambda: [b"var"])),
        "is truncated": DiskSource({ROOT: stored(content[:100_000])}),
        "its backing file": DiskSource({ROOT: stored(empty_disk(tmp_path, base=tmp_path / "other.raw"))}),
        "keeps its data in another file": DiskSource({ROOT: stored(content[:79] + b"\4" + content[80:])}),
        "is not a qcow2 file": DiskSource({ROOT: stored(BOOT_SECTOR)}),
        "too small for the snapshot, which has 3 GiB": DiskSource({ROOT: stored(empty_disk(tmp_path, disk_gb=3))}),
    }
    driver.create(SPEC)
    driver.save(UUID, no_progress, never)
    files = set(tmp_path.rglob("*"))

    for problem, source in problems.items():
        with pytest.raises(HypervisorError, match=problem) as caught:
            driver.install_disk(RESTORED, source, no_progress, never, replaces=True)
        assert (caught.value.by_request, caught.value.transient) == (True, False)
    with pytest.raises(HypervisorError, match="cancelled"):
        driver.install_disk(RESTORED, DiskSource({ROOT: good}), no_progress, lambda: True, replaces=True)

    assert state(driver) == (DomainState.SHUT_OFF, True)
    assert not driver.guest(UUID).traits.own_disk
    assert set(tmp_path.rglob("*")) == files
