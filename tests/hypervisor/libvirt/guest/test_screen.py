"""The VNC servers of real guests: which guests get one, what it listens on, and what a move does to it."""

import os
import signal
import struct
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from fleet.hypervisor.contract import MigrationSpec
from fleet.hypervisor.libvirt.driver import LibvirtHypervisor
from fleet.model.console.display import NoScreen
from fleet.model.console.screen_limits import PNG_SIGNATURE
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.operations.progress import never, no_progress
from fleet.time_limit import in_thread
from tests.hypervisor import host_pair
from tests.hypervisor.host_pair import GUEST, SECONDS_MAX, UUID, Node
from tests.hypervisor.libvirt_driver import load_binding
from tests.support.guests.vnc_viewer import VncViewer

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]

nodes = host_pair.nodes

FOREIGN = """<domain type='qemu'><name>foreign</name><uuid>{uuid}</uuid><memory unit='MiB'>16</memory>
<os><type arch='x86_64' machine='pc'>hvm</type></os><devices>{devices}</devices></domain>"""
VIDEO = "<video><model type='vga'/></video>"


def assert_shows_picture(driver: LibvirtHypervisor) -> None:
    with closing(driver.open_screen(UUID)) as screen:
        VncViewer.over_socket(screen).await_picture(lambda picture: picture.getbbox())


def assert_is_closed(viewer: VncViewer) -> None:
    """A picture that the viewer has asked for earlier may still come first."""
    with pytest.raises(ConnectionError):
        viewer.await_picture(lambda _picture: False)


def listening_ports(node: Node) -> set[int]:
    """Return the TCP ports of the host's processes, as the kernel lists them."""
    names = []
    connections = []
    for process in psutil.Process(node.host.pids()["init"]).children(recursive=True):
        with suppress(psutil.NoSuchProcess, psutil.AccessDenied):  # the files of an ending process belong to root
            connections += process.net_connections("tcp")
            names.append(process.name())
    assert any(name.startswith("qemu-system") for name in names)
    return {connection.laddr.port for connection in connections if connection.status == psutil.CONN_LISTEN}


def assert_serves_without_port(node: Node) -> None:
    assert_shows_picture(node.driver)
    forwarded = {int(address.rpartition(":")[2]) for address in node.driver.guest(UUID).ports.values()}
    assert listening_ports(node) <= forwarded
    assert "<graphics" not in node.host.run(["virsh", "dumpxml", "--inactive", UUID]).stdout


def move(source: Node, destination: Node) -> None:
    destination.driver.receive(GUEST)
    source.driver.migrate(MigrationSpec(UUID, destination.endpoint))
    source.driver.delete(UUID)


@contextmanager
def held_move(source: Node, destination: Node) -> Iterator[None]:
    """The migration has begun, and waits for the destination's libvirtd until the block ends."""
    destination.driver.receive(GUEST)
    has_begun = threading.Event()
    spec = MigrationSpec(UUID, destination.endpoint, progress=lambda _report: has_begun.set())
    libvirtd = destination.host.pids()["libvirtd"]
    os.kill(libvirtd, signal.SIGSTOP)
    try:
        migration = in_thread("migration", lambda: source.driver.migrate(spec))
        assert has_begun.wait(SECONDS_MAX)
        yield
    finally:
        os.kill(libvirtd, signal.SIGCONT)
    migration.result(SECONDS_MAX)
    source.driver.delete(UUID)


def test_guest_from_before_the_upgrade_migrates_and_has_a_screen_from_its_next_start_on(nodes: list[Node]) -> None:
    a, b = nodes
    a.driver.create(replace(GUEST, starts=False))
    with pytest.raises(HypervisorError, match="does not run"):
        a.driver.open_screen(UUID)
    a.host.run(["virsh", "start", UUID])  # from the stored definition
    assert a.driver.open_screen(UUID) is NoScreen.NEEDS_RESTART

    move(a, b)
    assert b.driver.open_screen(UUID) is NoScreen.NEEDS_RESTART
    b.driver.stop(UUID, force=True)
    b.driver.start(UUID)
    assert_serves_without_port(b)

    with closing(b.driver.open_screen(UUID)) as screen:
        viewer = VncViewer.over_socket(screen)
        keyboard = b.driver.open_keyboard(UUID)
        with held_move(b, a):
            with pytest.raises(HypervisorError, match="is migrating"):
                keyboard.press((1,), 10)
            with pytest.raises(HypervisorError, match="is migrating"):
                b.driver.open_screen(UUID)
            viewer.picture()
            assert b.driver.screenshot(UUID, 1).startswith(PNG_SIGNATURE)
        assert_is_closed(viewer)
    assert_serves_without_port(a)

    a.driver.save(UUID, no_progress, never)
    a.driver.start(UUID)
    assert_serves_without_port(a)


def test_viewer_cannot_shut_out_others_or_cut_the_power(nodes: list[Node]) -> None:
    driver = nodes[0].driver
    driver.create(GUEST)
    with closing(driver.open_screen(UUID)) as first, closing(driver.open_screen(UUID)) as second:
        viewer = VncViewer.over_socket(first)
        VncViewer.over_socket(second, is_shared=False).picture()
        viewer.picture()

        first.sendall(struct.pack(">BxHii", 2, 2, 0, -309))  # it offers the extension xvp
        first.sendall(struct.pack(">BxBB", 250, 1, 2))  # and asks for a shutdown
        assert_is_closed(viewer)  # QEMU ends a connection that uses an extension which it has not confirmed
    assert_shows_picture(driver)


def test_adopted_guest_keeps_its_devices(nodes: list[Node], host_packages: Path) -> None:
    node = nodes[0]
    own_server = "<graphics type='vnc' passwd='secret'><listen type='none'/></graphics>"
    with closing(load_binding(host_packages).open(node.host.uri)) as connection:
        for devices in ("", VIDEO, VIDEO + own_server):
            domain = connection.defineXML(FOREIGN.format(uuid=UUID, devices=devices))
            node.driver.adopt(UUID, "foreign", "system")
            stored = domain.XMLDesc(0)
            node.driver.start(UUID)
            if devices:
                assert_shows_picture(node.driver)
            else:
                assert node.driver.open_screen(UUID) is NoScreen.NO_DISPLAY
            node.driver.stop(UUID, force=True)
            assert domain.XMLDesc(0) == stored
            node.driver.delete(UUID, keep_disks=True)
