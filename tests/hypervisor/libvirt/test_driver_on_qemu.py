"""Guests on real QEMU, made by the libvirt driver."""

from __future__ import annotations

import os
import signal
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from fleet.hypervisor.contract import Grace
from fleet.hypervisor.images.cache import ImageCache
from fleet.hypervisor.libvirt.driver import LibvirtHypervisor
from fleet.hypervisor.libvirt.guest.console_log import FILES
from fleet.model.domains.domain import DomainRecord, DomainState, StopCause
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.image import Image, ImageFile, ImageFormat
from tests.hypervisor.conftest import LibvirtHost, TinyImage
from tests.hypervisor.image_files import digest, raw, serving
from tests.hypervisor.libvirt_driver import load_binding, open_driver, put_tiny, remove_domains
from tests.hypervisor.single_guest import ADDRESS, BOOT_SECONDS_MAX, EMPTY, UUID, state
from tests.servers import wait_until

pytestmark = pytest.mark.slow


# A boot sector that prints 200 lines of the characters from 0 to z, and does so again after each key.
TALKATIVE = bytes.fromhex("baf803 b9c800 b030 ee fec0 3c7b 75f9 b00a ee e2f2 30e4 cd16 ebe9")
TALK = (bytes(range(ord("0"), ord("z") + 1)) + b"\n") * 200
ENTER_KEY = 28
# On a busy machine, booting takes longer than the default timeout.
NO_CUT = Grace(BOOT_SECONDS_MAX, lambda cause: pytest.fail(f"the power was cut: {cause}"))


@pytest.fixture
def driver(libvirt_host: LibvirtHost, host_packages: Path, tmp_path: Path) -> Iterator[LibvirtHypervisor]:
    libvirt = load_binding(host_packages)
    yield open_driver(libvirt_host.uri, tmp_path)
    remove_domains(libvirt.open(libvirt_host.uri))


@pytest.fixture
def tiny(tiny_image: TinyImage, tmp_path: Path) -> DomainSpec:
    return replace(EMPTY, memory_mb=96, boot=put_tiny(tiny_image, tmp_path))


def wait_for_console(driver: LibvirtHypervisor, text: bytes, times: int = 1) -> None:
    wait_until(
        lambda: driver.console(UUID, 0, 1_000_000).content.count(text) >= times,
        seconds=BOOT_SECONDS_MAX,
        what=f"{text!r} on the console",
    )


def fetch_page(driver: LibvirtHypervisor) -> str:
    address = driver.guest(UUID).ports["80"]
    with urllib.request.urlopen(f"http://{address}/", timeout=BOOT_SECONDS_MAX) as page:
        return str(page.read().decode())


@pytest.mark.timeout(900)
def test_guest_goes_through_full_life_cycle(
    driver: LibvirtHypervisor, libvirt_host: LibvirtHost, tiny: DomainSpec, tmp_path: Path
) -> None:
    key = tmp_path / "key"
    libvirt_host.run(["dropbearkey", "-t", "ed25519", "-f", key])
    shown = libvirt_host.run(["dropbearkey", "-y", "-f", key]).stdout
    [public] = [line for line in shown.splitlines() if line.startswith("ssh-ed25519")]

    driver.create(replace(tiny, ssh_keys=(public,)))
    wait_for_console(driver, ADDRESS)

    guest = driver.guest(UUID)
    assert guest.machine.startswith("pc-q35-")
    assert guest.addresses == ("127.0.0.1",)
    assert driver.guest(UUID) == guest
    assert UUID in fetch_page(driver)
    port = guest.ports["22"].removeprefix("127.0.0.1:")
    login = ["dbclient", "-y", "-y", "-i", key, "-p", port, "root@127.0.0.1", "hostname; echo kept > /data/file"]
    assert libvirt_host.run(login, timeout=BOOT_SECONDS_MAX).stdout.strip() == "web"

    driver.reboot(UUID, grace=NO_CUT)
    wait_for_console(driver, ADDRESS, 2)
    assert driver.guest(UUID) == guest

    driver.stop(UUID, grace=NO_CUT)
    assert state(driver) == (DomainState.SHUT_OFF, StopCause.GUEST)
    assert (driver.guest(UUID).machine, driver.guest(UUID).ports) == (guest.machine, {})

    libvirt_host.kill_libvirtd()
    driver.start(UUID)
    wait_for_console(driver, ADDRESS, 3)
    login[login.index(port)] = driver.guest(UUID).ports["22"].removeprefix("127.0.0.1:")
    login[-1] = "cat /data/file"
    assert libvirt_host.run(login, timeout=BOOT_SECONDS_MAX).stdout.strip() == "kept"

    driver.delete(UUID)
    assert list(driver.domains()) == []
    assert list((tmp_path / "guests").iterdir()) == []
    assert "qemu-system-x86" not in libvirt_host.pids()


@pytest.mark.system
def test_guest_stopped_during_boot_shuts_down_gracefully(driver: LibvirtHypervisor, tiny: DomainSpec) -> None:
    driver.create(tiny)

    driver.stop(UUID, grace=NO_CUT)

    assert state(driver) == (DomainState.SHUT_OFF, StopCause.GUEST)


@pytest.mark.system
def test_guest_that_ignores_button_is_reset_or_forced_off(driver: LibvirtHypervisor) -> None:
    cuts = []
    grace = Grace(1, lambda cause: cuts.append((cause, state(driver)[0])))
    updates = [DomainRecord(name="renamed", request={}, revision=1, protected=False, user_data_sha256="")]

    def update_meanwhile() -> bool:
        """Its event must not be taken for the guest's restart."""
        if updates:
            driver.write_record(UUID, updates.pop())
        return False

    driver.create(EMPTY)

    driver.reboot(UUID, update_meanwhile, grace)
    assert (state(driver), updates) == ((DomainState.RUNNING, None), [])
    driver.stop(UUID, grace=grace)

    assert cuts == [("timeout", DomainState.RUNNING)] * 2
    assert state(driver) == (DomainState.SHUT_OFF, StopCause.FORCED)


@pytest.mark.system
def test_hanging_libvirt_is_not_reported_as_empty_host(driver: LibvirtHypervisor, libvirt_host: LibvirtHost) -> None:
    driver.create(EMPTY)
    before = driver.domain_set()
    changes: list[None] = []
    driver.watch(lambda: changes.append(None))

    with libvirt_host.libvirtd_down():
        wait_until(lambda: bool(changes), seconds=BOOT_SECONDS_MAX, what="the lost connection")
        for ask in (driver.domains, driver.domain_set):
            with pytest.raises(HypervisorError) as caught:
                ask()
            assert (caught.value.fault, caught.value.transient) == (Fault.UNREACHABLE, True)

    assert driver.domain_set() == before
    changes.clear()
    os.kill(libvirt_host.pids()["qemu-system-x86"], signal.SIGKILL)
    wait_until(lambda: bool(changes), seconds=BOOT_SECONDS_MAX, what="an event after the new connection")
    assert state(driver) == (DomainState.SHUT_OFF, StopCause.CRASHED)


@pytest.mark.system
def test_hanging_guest_does_not_block_others(driver: LibvirtHypervisor, libvirt_host: LibvirtHost) -> None:
    driver.create(EMPTY)
    process = libvirt_host.pids()["qemu-system-x86"]
    os.kill(process, signal.SIGSTOP)
    try:
        began = time.monotonic()
        with pytest.raises(HypervisorError) as caught:
            driver.guest(UUID)
        assert caught.value.fault == Fault.TIMED_OUT
        assert state(driver) == (DomainState.RUNNING, None)
        assert time.monotonic() - began < 30
    finally:
        os.kill(process, signal.SIGCONT)


@pytest.mark.system
def test_guest_keeps_its_machine_type(driver: LibvirtHypervisor) -> None:
    abilities = driver.abilities()
    assert abilities is not None
    older = min(machine for machine in abilities.machines if machine.startswith("pc-q35-"))

    driver.create(replace(EMPTY, machine=older))
    driver.stop(UUID, force=True)
    driver.start(UUID)

    assert driver.guest(UUID).machine == older


@pytest.mark.system
def test_image_is_fetched_once_and_kept_while_disk_is_based_on_it(driver: LibvirtHypervisor, tmp_path: Path) -> None:
    content = raw()
    cache = ImageCache(tmp_path / "images", api_urls=(), token=str, reservation_bytes=0, in_use=driver.files_in_use)
    with serving({"a.raw": content}) as web:
        file = ImageFile(digest(content), len(content), f"{web.url}/a.raw")
        boot = Image(id="a", name="a", format=ImageFormat.RAW, arch="amd64", min_disk_gb=1, file=file)
        specs = [replace(EMPTY, uuid=UUID[:-1] + end, name=f"web-{end}", boot=boot) for end in "12"]
        for spec in specs:
            driver.create(spec)
        assert len(web.requests) == 1

    assert cache.evict(min_age_seconds=0) == 0
    driver.delete(specs[0].uuid)
    driver.stop(specs[1].uuid, force=True)
    assert cache.evict(min_age_seconds=0) == 0
    driver.delete(specs[1].uuid)
    assert cache.evict(min_age_seconds=0) > 0


@pytest.mark.system
def test_delete_removes_libvirt_state_of_guest(
    driver: LibvirtHypervisor, host_packages: Path, libvirt_host: LibvirtHost
) -> None:
    driver.create(EMPTY)
    domain = load_binding(host_packages).open(libvirt_host.uri).lookupByUUIDString(UUID)
    domain.snapshotCreateXML(
        "<domainsnapshot><disks><disk name='vda'/><disk name='vdb' snapshot='no'/></disks></domainsnapshot>", 16
    )  # disk only
    domain.managedSave()

    driver.delete(UUID)

    assert list(driver.domains()) == []
    driver.create(EMPTY)
    assert state(driver) == (DomainState.RUNNING, None)


@pytest.mark.system
def test_guest_that_qemu_refuses_leaves_nothing(driver: LibvirtHypervisor, tmp_path: Path) -> None:
    gpu = {"gpus": 1, "gpu_uuids": ("GPU-1",), "gpu_addresses": {"GPU-1": "0000:ff:1f.7"}}

    with pytest.raises(HypervisorError) as caught:
        driver.create(replace(EMPTY, **gpu))  # type: ignore[arg-type]  # the values differ in type

    assert (caught.value.fault, caught.value.transient) == (Fault.REFUSED, False)
    assert list(driver.domains()) == []
    assert list((tmp_path / "guests").iterdir()) == []
    driver.create(EMPTY)


@pytest.mark.system
def test_console_of_verbose_guest_keeps_its_tail(host_packages: Path, hosts_folder: Path, tmp_path: Path) -> None:
    libvirt = load_binding(host_packages)
    config = hosts_folder / "host-a/etc/libvirt/virtlogd.conf"
    config.parent.mkdir(parents=True)
    config.write_text("max_size = 20000\n")  # a hundredth of the default
    folder = tmp_path / "guests" / UUID
    folder.mkdir(parents=True)
    with (folder / "disk.raw").open("wb") as disk:  # create keeps an existing disk
        disk.write(TALKATIVE.ljust(510, b"\0") + b"\x55\xaa")
        disk.truncate(1024**3)
    host = LibvirtHost(host_packages, hosts_folder / "host-a")
    driver = open_driver(host.uri, tmp_path)
    driver.create(EMPTY)
    read = b""

    def has_read(size_bytes: int) -> bool:
        nonlocal read
        read += driver.console(UUID, len(read), 50_000).content
        return len(read) >= size_bytes

    # The guest waits for the reader, which would otherwise lose text whenever it falls behind by four files.
    domain = libvirt.open(host.uri).lookupByUUIDString(UUID)
    talks = 14
    for count in range(1, talks + 1):
        if count > 1:
            domain.sendKey(libvirt.VIR_KEYCODE_SET_LINUX, 1, [ENTER_KEY], 1)
        wait_until(partial(has_read, count * len(TALK)), seconds=BOOT_SECONDS_MAX, what="the guest's text")
    host.stop()

    assert read == TALK * talks
    assert sum((folder / name).stat().st_size for name in FILES) <= 4 * 20_000


@pytest.mark.system
def test_cancel_ends_the_wait_for_a_guest_that_ignores_the_button(driver: LibvirtHypervisor) -> None:
    driver.create(EMPTY)
    for wait in (driver.stop, driver.reboot):
        with pytest.raises(HypervisorError) as raised:
            wait(UUID, cancelled=lambda: True)
        assert raised.value.fault is Fault.CANCELLED
        assert state(driver) == (DomainState.RUNNING, None)


@pytest.mark.system
def test_failed_start_blames_the_request_only_if_a_plain_guest_starts(
    driver: LibvirtHypervisor, tiny: DomainSpec
) -> None:
    with pytest.raises(HypervisorError) as too_small:
        driver.create(replace(tiny, memory_mb=1))
    with pytest.raises(HypervisorError) as card_is_gone:
        driver.create(replace(tiny, gpus=1, gpu_uuids=("GPU-0",), gpu_addresses={"GPU-0": "ffff:fe:1f.7"}))

    assert too_small.value.by_request
    assert not card_is_gone.value.by_request
    assert driver.files_in_use() == set()  # of all domains, so no probe is left
    assert list(driver.folder.iterdir()) == []
