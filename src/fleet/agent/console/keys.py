"""The node's side of typed keys. `services/operations/node/keys.py` has the protocol."""

import threading
from concurrent.futures import wait
from functools import partial
from typing import Final

from fleet.hypervisor.contract import Keyboard
from fleet.model.console.keyboard import KeyPress
from fleet.model.domains.driver_errors import HypervisorError
from fleet.queue.console import HEARTBEAT_SECONDS, ConsoleChannel, Ending
from fleet.time_limit import in_thread

NO_ANSWER: Final = "the node's libvirt does not answer"


class Typist:
    def __init__(self, keyboard: Keyboard, interval_ms: int) -> None:
        self._keyboard = keyboard
        self._interval_ms = interval_ms

    def run(self, channel: ConsoleChannel, taken_over: threading.Event) -> Ending:
        """No other request takes a keyboard over. The API ends the session, or the channel notices its death."""
        while True:
            frame = channel.receive(HEARTBEAT_SECONDS)
            if frame is None or not frame.payload:
                continue
            try:
                self._press(tuple(frame.payload), channel)
            except HypervisorError as error:
                # The text of a connection error has libvirt's address, which is not for tenants.
                channel.send((NO_ANSWER if error.transient else error.detail).encode())
                return Ending.PORT_CLOSED
            channel.acknowledge(len(frame.payload))

    def _press(self, keys: KeyPress, channel: ConsoleChannel) -> None:
        """A starved guest can take longer for a press than the API waits for a heartbeat."""
        press = in_thread("key-press", partial(self._keyboard.press, keys, self._interval_ms))
        while wait([press], HEARTBEAT_SECONDS).not_done:
            channel.send()
        press.result()

    def close(self) -> None:
        """Each press has released its keys."""
