"""Calls that wait for hanging guests, on a libvirtd that has started the 20 threads of its default limit."""

import errno
import os
import signal
import threading
import time
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import pytest

from fleet.hypervisor.libvirt import domain_list
from fleet.hypervisor.libvirt.connection import LANE_WIDTHS, LibvirtConnection, LibvirtLane, destroy
from fleet.model.domains.domain import DomainState
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.operations.progress import never, no_progress
from fleet.time_limit import in_thread
from tests.hypervisor.libvirt_driver import TEST_DRIVER, load_binding, open_driver, remove_domains
from tests.servers import wait_until

URGENT_SECONDS_MAX = 15  # a call behind the hanging ones waits until libvirtd gives one of them up, after 30 s
SECONDS_MAX = 60


def uuid_of(number):
    return f"8d1c7b1e-0000-4000-8000-{number:012}"


def qemu_processes(host):
    init = host.pids()["init"]
    children = Path(f"/proc/{init}/task/{init}/children").read_text().split()
    commands = {}
    for child in children:
        with suppress(FileNotFoundError, ProcessLookupError):
            commands[int(child)] = Path(f"/proc/{child}/cmdline").read_text()
    return {pid: command for pid, command in commands.items() if "qemu-system" in command}


@pytest.mark.system
def test_dozens_of_calls_to_hanging_guests_delay_no_delete_or_forced_stop(libvirt_host, host_packages, tmp_path):
    libvirt = load_binding(host_packages)
    driver = open_driver(libvirt_host.uri, tmp_path)
    hanging = [uuid_of(number) for number in range(12)]
    healthy = uuid_of(99)
    frozen = []
    calls = []
    try:
        for uuid in (*hanging, healthy):
            driver.create(DomainSpec(uuid=uuid, name="web", cpus=1, memory_mb=16, disk_gb=1))
            for pid, command in qemu_processes(libvirt_host).items():
                if uuid in command and uuid != healthy:
                    os.kill(pid, signal.SIGSTOP)
                    frozen.append(pid)
        assert len(frozen) == len(hanging)
        for uuid in hanging:
            save = partial(driver.save, progress=no_progress, cancelled=never)
            calls += [in_thread("slow", partial(verb, uuid)) for verb in (save, driver.sizes, driver.reboot)]
        # By the time that these have given up, all others have reached libvirtd or wait for their turn.
        for call in [in_thread("slow", partial(driver.guest, uuid)) for uuid in hanging]:
            assert call.exception(SECONDS_MAX).fault is Fault.TIMED_OUT

        began = time.monotonic()
        driver.console(healthy, 0, 100)
        driver.stop(healthy, force=True)
        driver.guest(healthy)
        driver.sizes(healthy)
        driver.delete(healthy)

        assert time.monotonic() - began < URGENT_SECONDS_MAX
    finally:
        for pid in frozen:
            os.kill(pid, signal.SIGKILL)
        for call in calls:
            call.exception(SECONDS_MAX)
        connection = libvirt.open(libvirt_host.uri)
        # libvirtd notices a killed QEMU a moment later. A destroy that overlaps with that fails.
        killed = [domain for domain in connection.listAllDomains() if domain.UUIDString() in hanging[: len(frozen)]]
        wait_until(lambda: not any(domain.isActive() for domain in killed), seconds=SECONDS_MAX, what="killed guests")
        remove_domains(connection)


@pytest.mark.system
def test_one_hanging_guest_leaves_room_to_list_and_start_others(libvirt_host, host_packages, tmp_path):
    libvirt = load_binding(host_packages)
    driver = open_driver(libvirt_host.uri, tmp_path)
    driver.create(DomainSpec(uuid=uuid_of(1), name="web", cpus=1, memory_mb=16, disk_gb=1))
    [frozen] = qemu_processes(libvirt_host)
    os.kill(frozen, signal.SIGSTOP)
    try:
        for call in [in_thread("slow", partial(driver.guest, uuid_of(1))) for _ in range(30)]:
            assert call.exception(SECONDS_MAX).fault is Fault.TIMED_OUT

        assert [domain.state for domain in driver.domains()] == [DomainState.RUNNING]
        driver.create(DomainSpec(uuid=uuid_of(2), name="web", cpus=1, memory_mb=16, disk_gb=1))
        assert set(driver.guest(uuid_of(2)).ports) == {"22", "80"}
    finally:
        os.kill(frozen, signal.SIGCONT)
        remove_domains(libvirt.open(libvirt_host.uri))


@pytest.mark.parametrize(
    ("seconds", "cancelled", "fault"), [(0.1, never, Fault.TIMED_OUT), (SECONDS_MAX, lambda: True, Fault.CANCELLED)]
)
def test_call_that_gave_up_waiting_for_its_turn_never_runs(host_packages, seconds, cancelled, fault):
    load_binding(host_packages)
    link = LibvirtConnection(TEST_DRIVER)
    release = threading.Event()
    ran = []

    def hold(_connection):
        ran.append("holder")
        release.wait(SECONDS_MAX)

    holders = [
        in_thread("slow", partial(link.call, hold, lane=LibvirtLane.JOB)) for _ in range(LANE_WIDTHS[LibvirtLane.JOB])
    ]
    wait_until(lambda: len(ran) == len(holders), seconds=SECONDS_MAX, what="a full lane")

    with pytest.raises(HypervisorError) as caught:
        link.call(lambda _: ran.append("late"), seconds, lane=LibvirtLane.JOB, cancelled=cancelled)
    release.set()
    link.call(lambda _: ran.append("next"), lane=LibvirtLane.JOB)

    assert caught.value.fault is fault
    assert caught.value.by_request is (fault is Fault.TIMED_OUT)  # a full lane is no fault of the node
    assert ran[len(holders) :] == ["next"]


@pytest.mark.system
def test_hanging_guests_cost_no_list(libvirt_host, host_packages, tmp_path, monkeypatch):
    libvirt = load_binding(host_packages)
    monkeypatch.setitem(LANE_WIDTHS, LibvirtLane.STATS, 1)
    monkeypatch.setattr(domain_list, "SIZES_SECONDS", 0.2)
    driver = open_driver(libvirt_host.uri, tmp_path)
    for number in range(2):
        driver.create(DomainSpec(uuid=uuid_of(number), name="web", cpus=2, memory_mb=16, disk_gb=1))
    frozen = qemu_processes(libvirt_host)
    try:
        for pid in frozen:
            os.kill(pid, signal.SIGSTOP)
        for _ in range(4):
            listed = [(domain.state, domain.vcpus, domain.memory_mb) for domain in driver.domains()]
            assert listed == [(DomainState.RUNNING, 2, 16)] * 2
        controls = [domain.controlInfo()[0] for domain in libvirt.open(libvirt_host.uri).listAllDomains()]
        assert libvirt.VIR_DOMAIN_CONTROL_OK in controls  # the full lane has kept a second call from blocking
    finally:
        for pid in frozen:
            os.kill(pid, signal.SIGCONT)
        remove_domains(libvirt.open(libvirt_host.uri))


def test_destroy_waits_longer_for_more_memory(host_packages, monkeypatch):
    libvirt = load_binding(host_packages)
    busy = libvirt.libvirtError("Failed to terminate process")
    busy.get_error_code = lambda: libvirt.VIR_ERR_SYSTEM_ERROR
    busy.get_int1 = lambda: errno.EBUSY
    monkeypatch.setattr("fleet.hypervisor.libvirt.connection.time", Mock(monotonic=count(0, 40).__next__))

    def domain_of(memory_gb):
        return Mock(maxMemory=lambda: memory_gb * 2**20, destroy=Mock(side_effect=[busy, busy, busy, None]))

    destroy(libvirt, domain_of(512))
    with pytest.raises(libvirt.libvirtError):
        destroy(libvirt, domain_of(1))


def test_stalled_domains_leave_room_in_a_lane_and_get_no_statistics(host_packages, tmp_path):
    libvirt = load_binding(host_packages)
    driver = open_driver(TEST_DRIVER, tmp_path)
    *holders, late = [uuid_of(number) for number in range(LANE_WIDTHS[LibvirtLane.GUEST] + 1)]
    link = LibvirtConnection(TEST_DRIVER, lambda: ["default"])
    release = threading.Event()
    held = []

    def hold(domain):
        held.append(domain)
        release.wait()

    try:
        for uuid in (*holders, late):
            driver.create(DomainSpec(uuid=uuid, name="web", cpus=1, memory_mb=16, disk_gb=1))
        assert link.call(partial(link.stats_without_stalled, groups=libvirt.VIR_DOMAIN_STATS_STATE, flags=0)) == []
        for uuid in holders:
            in_thread("slow", partial(link.on_domain, uuid, hold, lane=LibvirtLane.GUEST))
        wait_until(lambda: len(held) == len(holders), seconds=SECONDS_MAX, what="a full lane")

        with pytest.raises(HypervisorError, match="earlier calls"):
            link.on_domain(late, hold, 0.1, lane=LibvirtLane.GUEST)
        assert link.call(lambda _: "ran", SECONDS_MAX, lane=LibvirtLane.GUEST, uuid=uuid_of(99)) == "ran"
    finally:
        release.set()
        remove_domains(libvirt.open(TEST_DRIVER))
