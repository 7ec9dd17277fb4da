"""Copying the disks of guests on real QEMU for snapshots."""

import json
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from uuid import uuid4

import pytest

from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.hypervisor.libvirt.disks.fork import DiskCopy
from fleet.hypervisor.libvirt.disks.snapshot import DiskExport, sockets_folder
from fleet.hypervisor.libvirt.driver import LibvirtHypervisor
from fleet.hypervisor.libvirt.guest import full_pool
from fleet.model.disks import ROOT
from fleet.model.domains.domain import DomainState
from fleet.model.domains.driver_errors import Fault, HypervisorError, raise_if_cancelled
from fleet.model.operations.progress import never, no_progress
from tests.hypervisor.conftest import LibvirtHost
from tests.hypervisor.libvirt_driver import load_binding, open_driver, remove_domains
from tests.hypervisor.single_guest import BOOT_SECONDS_MAX, EMPTY, UUID, state
from tests.hypervisor.snapshot_files import IMAGE_CONTENT, copied, put_disk_image, write_as_guest
from tests.servers import wait_until

pytestmark = [pytest.mark.system, pytest.mark.timeout(900), pytest.mark.usefixtures("qemu_img")]

MIB = 2**20


@pytest.fixture
def driver(libvirt_host: LibvirtHost, host_packages: Path, tmp_path: Path) -> Iterator[LibvirtHypervisor]:
    """A driver with a running guest."""
    libvirt = load_binding(host_packages)
    made = open_driver(libvirt_host.uri, tmp_path)
    made.create(replace(EMPTY, boot=put_disk_image(made)))
    yield made
    remove_domains(libvirt.open(libvirt_host.uri))


def leftovers(driver: LibvirtHypervisor) -> list[str]:
    libvirt = import_libvirt()[0]
    domains = libvirt.open(driver.uri).listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE)
    found = ["reader" for domain in domains if domain.UUIDString() != UUID]
    found += ["job" for domain in domains if domain.jobInfo()[0] != libvirt.VIR_DOMAIN_JOB_NONE]
    found += ["transit" for path in (driver.folder / UUID).iterdir() if path.is_dir()]
    return found


def sockets(driver: LibvirtHypervisor) -> set[Path]:
    return set(sockets_folder(driver.uri, driver.images.folder.parent).glob("libvirt-*"))


def test_copy_shows_the_moment_of_its_start_and_boots_alone(
    driver: LibvirtHypervisor, libvirt_host: LibvirtHost, tmp_path: Path
) -> None:
    write_as_guest(driver, UUID, "write -P 7 1M 1M", "write -z 2M 1M")
    later = ("write -P 9 1M 64k", "discard 1536k 64k", "write -P 9 2M 64k", "write -z 3M 64k", "write -P 9 500M 64k")
    copy = tmp_path / "copy.qcow2"

    copy.write_bytes(copied(driver, UUID, first=lambda: write_as_guest(driver, UUID, *later))[ROOT])

    expected = tmp_path / "expected.raw"
    expected.write_bytes(IMAGE_CONTENT[:MIB] + b"\7" * MIB + b"\0" * MIB + IMAGE_CONTENT[3 * MIB :])
    subprocess.run(["qemu-img", "compare", "-f", "qcow2", "-F", "raw", copy, expected], check=True)
    info = json.loads(subprocess.check_output(["qemu-img", "info", "-f", "qcow2", "--output=json", copy]))
    assert ("backing-filename" in info, info["virtual-size"]) == (False, 2**30)
    assert copy.stat().st_size < MIB
    assert leftovers(driver) == []
    libvirt_host.run(["qemu-io", "-rU", "-f", "qcow2", "-c", "read -P 9 1M 64k", driver.folder / UUID / "disk.qcow2"])

    serial = tmp_path / "serial"
    plain_qemu = ["qemu-system-x86_64", "-m", "16", "-nodefaults", "-display", "none", "-serial", f"file:{serial}"]
    libvirt_host.run([*plain_qemu, "-drive", f"file={copy},format=qcow2", "-daemonize", "-pidfile", "export.pid"])
    try:
        wait_until(lambda: serial.read_bytes() == b"U", seconds=BOOT_SECONDS_MAX, what="the boot of the copy")
    finally:
        libvirt_host.run(["sh", "-c", "kill $(cat export.pid)"])


def test_paused_guest_stays_paused(driver: LibvirtHypervisor, libvirt_host: LibvirtHost) -> None:
    libvirt_host.run(["virsh", "suspend", UUID])

    copied(driver, UUID)

    assert state(driver)[0] is DomainState.PAUSED


def test_cancel_leaves_nothing(driver: LibvirtHypervisor) -> None:
    with pytest.raises(HypervisorError, match="cancelled"):
        copied(driver, UUID, first=lambda: raise_if_cancelled(lambda: "job" in leftovers(driver)))
    assert leftovers(driver) == []


def test_watch_leaves_a_copy_with_room_alone(driver: LibvirtHypervisor) -> None:
    def check() -> None:
        assert UUID in driver.served_domains()
        assert not driver.end_copy_without_room(UUID)

    assert copied(driver, UUID, first=check).keys() == {ROOT}


def test_guest_that_lacked_room_before_is_still_copied(driver: LibvirtHypervisor, monkeypatch) -> None:
    def check() -> None:
        assert not driver.end_copy_without_room(UUID)

    monkeypatch.setattr(full_pool, "waits_for_room", lambda *_: True)

    assert copied(driver, UUID, first=check).keys() == {ROOT}


def test_guest_that_stops_meanwhile_is_copied_by_the_next_attempt(driver: LibvirtHypervisor) -> None:
    with pytest.raises(HypervisorError, match="ended early") as caught:
        copied(driver, UUID, first=lambda: driver.stop(UUID, force=True))

    assert (caught.value.fault, caught.value.transient) == (Fault.REFUSED, True)
    assert copied(driver, UUID).keys() == {ROOT}
    assert leftovers(driver) == []


def test_restarted_worker_ends_what_a_killed_one_has_left(
    driver: LibvirtHypervisor, libvirt_host: LibvirtHost, tmp_path: Path
) -> None:
    def kill() -> None:
        raise SystemExit

    for left in (["job", "transit"], ["reader", "job", "transit"]):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(DiskExport, "discard", lambda _: None)
            with pytest.raises(SystemExit):
                copied(driver, UUID, first=kill)
        libvirt_host.kill_libvirtd()
        assert leftovers(driver) == left

        driver = open_driver(libvirt_host.uri, tmp_path)
        driver.thaw_guests()

        assert leftovers(driver) == []
        driver.stop(UUID, force=True)
    driver.start(UUID)


def test_copies_of_a_stopped_guest_leave_no_socket_and_reuse_their_readers(
    driver: LibvirtHypervisor, monkeypatch: pytest.MonkeyPatch
) -> None:
    """libvirt keeps a log for each name, and an AppArmor profile for each uuid."""
    driver.stop(UUID, force=True)
    before = sockets(driver)
    connection_class = import_libvirt()[0].virConnect
    create = connection_class.createXML
    readers = []

    def note_reader(*arguments):
        reader = create(*arguments)
        readers.append((reader.name(), reader.UUIDString()))
        return reader

    monkeypatch.setattr(connection_class, "createXML", note_reader)
    for _ in range(2):
        copied(driver, UUID)
        driver.copy_disk(UUID, replace(EMPTY, uuid=str(uuid4())), no_progress, never)

    assert sockets(driver) == before
    assert leftovers(driver) == []
    assert (len(readers), len(set(readers))) == (4, 2)


def test_abandoned_fork_does_not_end_the_reader_of_another(driver: LibvirtHypervisor) -> None:
    driver.stop(UUID, force=True)
    abandoned = driver.folder / str(uuid4())
    abandoned.mkdir()
    (abandoned / f"{UUID}.{uuid4().hex}.draft").touch()
    running = replace(EMPTY, uuid=str(uuid4()))
    advance = DiskCopy._advance

    def abandon_first(*arguments, **named):
        driver.delete(abandoned.name)
        return advance(*arguments, **named)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(DiskCopy, "_advance", abandon_first)
        driver.copy_disk(UUID, running, no_progress, never)

    assert [path.name for path in (driver.folder / running.uuid).iterdir()] == ["disk.qcow2"]
    assert not abandoned.exists()


def test_restarted_worker_removes_the_sockets_of_ended_domains(driver: LibvirtHypervisor) -> None:
    folder = sockets_folder(driver.uri, driver.images.folder.parent)
    in_use = folder / f"libvirt-{UUID}"
    in_use.touch()
    kept = sockets(driver)
    (folder / f"libvirt-{uuid4()}").touch()

    driver.thaw_guests()

    assert sockets(driver) == kept
    in_use.unlink()


def test_backup_of_another_program_is_left_alone(driver: LibvirtHypervisor, libvirt_host: LibvirtHost) -> None:
    server = f"<server transport='unix' socket='{libvirt_host.state}/run/other'/>"
    domain = import_libvirt()[0].open(driver.uri).lookupByUUIDString(UUID)
    domain.backupBegin(f"<domainbackup mode='pull'>{server}</domainbackup>", None)

    with pytest.raises(HypervisorError, match="another job"):
        copied(driver, UUID)

    assert leftovers(driver) == ["job"]
