"""The console sessions of a worker, in this process, with stand-ins for the guests' serial ports and screens."""

import socket
import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from queue import SimpleQueue
from typing import Any

from fleet.agent.console.attach import Consoles
from fleet.agent.node.questions import answer_question
from fleet.model.console.console_log import ConsolePart
from fleet.model.console.display import NoScreen
from fleet.queue.connection import connect
from fleet.queue.console import ConsoleChannel
from fleet.queue.questions import answer_questions
from tests.servers import wait_until

FLOOD = b"y\n" * 128 * 1024  # as much as one read of libvirt returns
LOG = b"booted\x1b[6n\r\nlogin: "  # with a query that a terminal answers


class EchoPort:
    """A guest that repeats its input in capitals."""

    def __init__(self) -> None:
        self.received = b""
        self.is_open = False
        self.floods = False
        self.flooded_bytes = 0
        self.has_stopped = False
        self._echoed_bytes = 0

    def read(self) -> bytes | None:
        if self.floods:
            self.flooded_bytes += len(FLOOD)
            return FLOOD
        echo = self.received[self._echoed_bytes :].upper()
        self._echoed_bytes += len(echo)
        return None if self.has_stopped and not echo else echo

    def write(self, data: bytes) -> None:
        self.received += data

    def close(self) -> None:
        self.is_open = False


class EchoDriver:
    def __init__(self) -> None:
        self.ports: dict[str, EchoPort] = defaultdict(EchoPort)
        self.screens: dict[str, SimpleQueue[socket.socket]] = defaultdict(SimpleQueue)  # QEMU's end of each connection
        self.without_screen: dict[str, NoScreen] = {}

    def open_screen(self, uuid: str) -> socket.socket | NoScreen:
        if uuid in self.without_screen:
            return self.without_screen[uuid]
        of_worker, of_qemu = socket.socketpair()
        self.screens[uuid].put(of_qemu)
        return of_worker

    def close_screens(self) -> None:
        for connections in self.screens.values():
            while not connections.empty():
                connections.get().close()

    def open_serial_port(self, uuid: str) -> EchoPort:
        self.ports[uuid].is_open = True
        return self.ports[uuid]

    def console(self, uuid: str, offset: int, limit: int) -> ConsolePart:
        return ConsolePart(LOG[max(0, offset) :], len(LOG))


@contextmanager
def serving_consoles(redis_url: str, node_id: int, driver: Any = None) -> Iterator[Any]:
    """Yield the driver, by default an `EchoDriver`."""
    driver = driver or EchoDriver()
    consoles = Consoles(driver, partial(ConsoleChannel.of_worker, redis_url))
    answer = partial(answer_question, lambda _node: driver, "", consoles=consoles)
    stop = threading.Event()
    with connect(redis_url, blocking=True) as client:
        thread = threading.Thread(target=answer_questions, args=(client, lambda: [node_id], answer, stop))
        thread.start()
        try:
            channel = f"node:{node_id}:questions"
            wait_until(lambda: client.pubsub_numsub(channel)[0][1] > 0, seconds=60, what="the worker listens")
            yield driver
        finally:
            stop.set()
            thread.join(60)
            if isinstance(driver, EchoDriver):
                driver.close_screens()
