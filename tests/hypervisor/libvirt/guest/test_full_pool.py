"""A guest on real QEMU whose write finds no room."""

import errno
import json
from contextlib import contextmanager
from dataclasses import replace

import pytest

from fleet.hypervisor.contract import MigrationSpec
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.hypervisor.libvirt.guest import full_pool
from fleet.model.base.units import GIB, MIB
from fleet.model.domains.domain import PauseReason
from tests.hypervisor import host_pair
from tests.hypervisor.host_pair import GUEST, SECONDS_MAX, UUID
from tests.hypervisor.libvirt_driver import put_tiny
from tests.servers import wait_until

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

nodes = host_pair.nodes
WRITES = "#!/bin/sh\necho kept | dd of=/dev/vda bs=1M seek=512 conv=fsync && echo WRITTEN >/dev/console\n"


@contextmanager
def refusing_one_write(domain):
    """The host cannot mount a small file system, so QEMU injects the error."""

    def ask(command, arguments):
        request = json.dumps({"execute": command, "arguments": arguments})
        answer = json.loads(import_libvirt()[1].qemuMonitorCommand(domain, request, 0))
        assert "error" not in answer
        return answer["return"]

    drive = {"path": "/machine/peripheral/virtio-disk0/virtio-backend", "property": "drive"}
    rule = {"event": "none", "iotype": "write", "errno": errno.ENOSPC, "sector": MIB, "once": True}
    image = ask("qom-get", drive)
    ask("blockdev-add", {"driver": "blkdebug", "node-name": "full", "image": image, "inject-error": [rule]})
    ask("qom-set", {**drive, "value": "full"})
    yield
    ask("qom-set", {**drive, "value": image})
    ask("blockdev-del", {"node-name": "full"})


def paused_by(driver):
    return driver.domains()[0].paused_by


def await_write(driver):
    wait_until(lambda: b"WRITTEN" in driver.console(UUID, 0, 100_000).content, seconds=SECONDS_MAX, what="the write")
    with (driver.folder / UUID / "disk.raw").open("rb") as disk:
        disk.seek(512 * MIB)
        assert disk.read(5) == b"kept\n"


@pytest.fixture
def domain(nodes, tiny_image):
    """A guest on the first host, paused in its write."""
    node = nodes[0]
    driver = node.driver
    driver.create(replace(GUEST, boot=put_tiny(tiny_image, node.folder), user_data=WRITES))
    driver.stop(UUID, force=True)
    libvirt, _ = import_libvirt()
    domain = libvirt.open(node.host.uri).lookupByUUIDString(UUID)
    domain.createWithFlags(libvirt.VIR_DOMAIN_START_PAUSED)
    with refusing_one_write(domain):
        domain.resume()
        wait_until(lambda: paused_by(driver) is PauseReason.IO_ERROR, seconds=SECONDS_MAX, what="the pause")
    return domain


def test_guest_continues_its_write_when_there_is_room(nodes, domain, monkeypatch):
    driver = nodes[0].driver
    free = {driver.folder / UUID: MIB}
    monkeypatch.setattr(full_pool, "free_bytes", free.__getitem__)
    assert not driver.has_room_again(UUID)
    free[driver.folder / UUID] = GIB
    assert driver.has_room_again(UUID)
    driver.resume_after_full_pool(UUID)
    await_write(driver)

    domain.suspend()
    assert not driver.has_room_again(UUID)
    driver.resume_after_full_pool(UUID)
    assert paused_by(driver) is PauseReason.USER


def test_guest_continues_its_write_after_a_migration(nodes, domain, tiny_image):
    source, destination = nodes
    destination.driver.receive(replace(GUEST, boot=put_tiny(tiny_image, destination.folder), user_data=WRITES))
    source.driver.migrate(MigrationSpec(UUID, destination.endpoint))
    assert not destination.driver.is_held(UUID)

    destination.driver.release_hold(UUID)

    assert paused_by(destination.driver) is None
    await_write(destination.driver)
