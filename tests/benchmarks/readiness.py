"""Starting a daemon as systemd does."""

import socket
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

START_SECONDS_MAX = 120


@contextmanager
def ready_daemon(command: Sequence[str], environment: Mapping[str, str]) -> Iterator[float]:
    """Yield the seconds until the daemon has said that it is ready. It runs during the block."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("")  # the kernel chooses an abstract address
        systemd.settimeout(START_SECONDS_MAX)
        environment = {**environment, "NOTIFY_SOCKET": "@" + systemd.getsockname()[1:].decode()}
        began = time.monotonic()
        with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as daemon:
            try:
                while b"READY=1" not in systemd.recv(4096):
                    assert time.monotonic() - began < START_SECONDS_MAX, command
                seconds = time.monotonic() - began
                systemd.close()  # once the queue is full of unread messages, the daemon would block in its next one
                yield seconds
            finally:
                daemon.terminate()
