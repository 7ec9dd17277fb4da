"""Guests on real QEMU that pause, suspend themselves, panic or lose their process."""

import os
import signal
from dataclasses import replace
from unittest.mock import Mock

import pytest

from fleet.agent.watches.panic_watch import PanicWatch
from fleet.hypervisor.contract import MigrationSpec
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.hypervisor.libvirt.guest.pause import paused
from fleet.model.domains.domain import DomainState, PauseReason, StopCause
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.operations.progress import never, no_progress
from tests.hypervisor import host_pair
from tests.hypervisor.host_pair import GUEST, SECONDS_MAX, UUID
from tests.hypervisor.libvirt_driver import put_tiny
from tests.hypervisor.single_guest import EMPTY
from tests.servers import wait_until

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

nodes = host_pair.nodes
COPY = "8d1c7b1e-0000-4000-8000-000000000004"
# It never reaches its end, so it runs at each boot.
PANICS = "#!/bin/sh\necho 1 >/proc/sys/kernel/panic\necho c >/proc/sysrq-trigger\n"


def await_state(node, state):
    wait_until(lambda: list(node.states().values()) == [state], seconds=SECONDS_MAX, what=f"the guest is {state}")


def test_panicked_guest_can_reboot_by_itself_or_be_started_anew(nodes, tiny_image):
    node = nodes[0]
    driver = node.driver
    driver.create(replace(GUEST, boot=put_tiny(tiny_image, node.folder), user_data=PANICS, panic_device=True))
    assert driver.guest(UUID).panic_device
    await_state(node, DomainState.CRASHED)
    assert not driver.has_rebooted(UUID)

    watch = PanicWatch(driver)
    watch.look()
    assert node.states() == {UUID: DomainState.CRASHED}  # a worker gets the time to report it
    libvirt, _ = import_libvirt()
    with paused(libvirt, libvirt.open(node.host.uri).lookupByUUIDString(UUID)):  # as for the switch of a disk
        watch.look()
        assert node.states() == {UUID: DomainState.CRASHED}
    watch.look()
    wait_until(lambda: driver.has_rebooted(UUID), seconds=SECONDS_MAX, what="the guest reboots")
    await_state(node, DomainState.CRASHED)

    first = node.host.pids()["qemu-system-x86"]
    driver.start(UUID)
    second = node.host.pids()["qemu-system-x86"]
    assert second != first
    os.kill(second, signal.SIGKILL)
    await_state(node, DomainState.SHUT_OFF)
    assert driver.domains()[0].stopped_by is StopCause.CRASHED


def test_paused_guest_stays_paused_through_a_copy_and_a_migration(nodes, monkeypatch):
    a, b = nodes
    uuid = EMPTY.uuid
    a.driver.create(replace(EMPTY, panic_device=True))
    import_libvirt()[0].open(a.host.uri).lookupByUUIDString(uuid).suspend()

    with pytest.raises(HypervisorError, match="paused"):
        a.driver.save(uuid, no_progress, never)
    a.driver.copy_disk(uuid, replace(EMPTY, uuid=COPY), no_progress, never)
    b.driver.receive(EMPTY)
    a.driver.migrate(MigrationSpec(uuid, b.endpoint))
    b.driver.release_hold(uuid)

    assert [(domain.state, domain.paused_by) for domain in b.driver.domains()] == [
        (DomainState.PAUSED, PauseReason.USER)
    ]
    set_time = Mock()
    monkeypatch.setattr(import_libvirt()[0].virDomain, "setTime", set_time)
    b.driver.resume(uuid)
    set_time.assert_called_once()
    assert b.states() == {uuid: DomainState.RUNNING}
