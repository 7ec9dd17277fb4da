"""A screen through fleet: the echo of a key beside a direct VNC connection, and the rate beside a plain TCP proxy."""

import random
import socket
import statistics
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.hypervisor.libvirt.guest.screen import open_screen
from fleet.model.base.units import MIB
from fleet.time_limit import in_thread
from fleet.trial.embedded_hosts.packages import fetch
from fleet.trial.embedded_hosts.requirements import CannotRunHosts
from tests.benchmarks.attach import echo_figure
from tests.benchmarks.figures import Figure
from tests.hypervisor.libvirt_driver import load_binding
from tests.libvirt_node import libvirt_node
from tests.provision import REDIS, UNPACKED, required
from tests.servers import MariaDBServer
from tests.support.api.console_rig import SECONDS_MAX, ConsoleRig, console_rig
from tests.support.guests.screen_text import screen_text, vga_font
from tests.support.guests.vnc_viewer import BACKSPACE, VncViewer, viewing
from tests.support.scale.production_site import MARIADB_OPTIONS

ADDED_MS_MAX = 30
RATE_MB_MIN = 10
KEYS_PER_ROUND = 40
BYTES_PER_ROUND = 128 * MIB
BLOCK = random.Random(1).randbytes(256 * 1024)
GUEST = "echo"
HIDE_CURSOR = "printf '\\033[?25l'; echo hidden=$((6 * 7))\n"  # its blinking would count as an echo


def echo_times(rounds: int) -> list[Figure]:
    try:
        packages = fetch(UNPACKED / "hypervisor", print)
    except CannotRunHosts as reason:
        print(f"  the echo on a screen is not measured: {reason}")
        return []
    direct: list[float] = []
    relayed: list[float] = []
    font = vga_font(packages)
    load_binding(packages)
    with (
        MariaDBServer(options=MARIADB_OPTIONS) as server,
        libvirt_node(packages, database_url=server.url(server.create_database())) as node,
    ):
        uuid = node.start_tiny(packages, GUEST)
        link = LibvirtConnection(node.host.uri)
        with viewing(node.plane.url, node.caller.token(), uuid) as viewer:
            viewer.await_picture(lambda picture: f"{GUEST}:~#" in screen_text(picture, font))
            viewer.type(HIDE_CURSOR)
            viewer.await_picture(lambda picture: "hidden=42" in screen_text(picture, font))
        for _ in range(rounds):
            with viewing(node.plane.url, node.caller.token(), uuid) as viewer:
                relayed += _time_echoes(viewer)
            screen = open_screen(link, uuid)
            assert isinstance(screen, socket.socket)
            with closing(screen):
                direct += _time_echoes(VncViewer.over_socket(screen))
    floor = echo_figure("floor: a key to its pixels on a direct VNC connection, p95", direct)
    whole = echo_figure("a key to its pixels through fleet, p95", relayed)
    added = whole.value - floor.value
    return [
        floor,
        whole,
        Figure(name="a key to its pixels: added by fleet, p95", value=added, unit="ms", at_most=ADDED_MS_MAX),
    ]


def _time_echoes(viewer: VncViewer) -> list[float]:
    pauses = random.Random(2)  # so that the keys do not keep step with QEMU's timer
    viewer.picture()
    times = []
    for key_symbol in [ord("x"), BACKSPACE] * (KEYS_PER_ROUND // 2):
        before = viewer.last_picture.tobytes()
        viewer.request_update()
        time.sleep(pauses.uniform(0.05, 0.15))
        began = time.monotonic()
        viewer.press(key_symbol)
        viewer.read_update()
        while viewer.last_picture.tobytes() == before:
            viewer.request_update()
            viewer.read_update()
        times.append(time.monotonic() - began)
    return times


def rates(rounds: int) -> list[Figure]:
    """A stand-in sends the bytes, because QEMU sends at most one picture every 30 ms."""
    relayed = []
    proxied = []
    with tempfile.TemporaryDirectory() as folder, console_rig(Path(folder), required(REDIS), "screen") as rig:
        uuid = rig.guest(rig.admin)
        for _ in range(rounds):
            relayed.append(_rate_through_fleet(rig, uuid))
            proxied.append(_rate_through_proxy())
    floor = statistics.median(proxied)
    return [
        Figure(name="floor: bytes through a TCP proxy in Python", value=floor, unit="MiB/s", rounds=proxied),
        Figure(
            name="bytes through the relay to one viewer",
            value=statistics.median(relayed),
            unit="MiB/s",
            at_least=min(RATE_MB_MIN, floor / 2),
            rounds=relayed,
        ),
    ]


def _rate_through_fleet(rig: ConsoleRig, uuid: str) -> float:
    with rig.attach(rig.admin.token, uuid) as websocket, rig.driver.screens[uuid].get(timeout=SECONDS_MAX) as qemu:
        return _rate(qemu, lambda: websocket.recv(SECONDS_MAX))


def _rate_through_proxy() -> float:
    def forward() -> None:
        while data := incoming.recv(len(BLOCK)):
            outgoing.sendall(data)

    qemu, incoming = socket.socketpair()
    with incoming, socket.create_server(("127.0.0.1", 0)) as listener:
        viewer = socket.create_connection(listener.getsockname(), SECONDS_MAX)
        outgoing, _ = listener.accept()
        with viewer, outgoing:
            proxy = in_thread("proxy", forward)
            with qemu:
                rate = _rate(qemu, lambda: viewer.recv(len(BLOCK)))
            proxy.result(SECONDS_MAX)
    return rate


def _rate(qemu: socket.socket, receive: Callable[[], bytes]) -> float:
    def send() -> None:
        for _ in range(BYTES_PER_ROUND // len(BLOCK)):
            qemu.sendall(BLOCK)

    began = time.monotonic()
    sender = in_thread("qemu", send)
    received_bytes = 0
    while received_bytes < BYTES_PER_ROUND:
        received_bytes += len(receive())
    sender.result(SECONDS_MAX)
    return BYTES_PER_ROUND / MIB / (time.monotonic() - began)
