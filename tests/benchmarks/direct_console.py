"""Key presses through libvirt's own console stream, as `virsh console` uses it. Runs inside an embedded host.

    direct_console.py UUID COUNT

Prints the seconds until each echo.
"""

import json
import random
import sys
import time
from collections.abc import Callable

from fleet.hypervisor.libvirt.connection import import_libvirt

KEY = b"%"  # in no other output of the guest
PAUSE_SECONDS = (0.05, 0.5)  # from fast typing to single keys


def time_echoes(count: int, press: Callable[[bytes], object], expect: Callable[[bytes], object]) -> list[float]:
    """The first key does not count: QEMU takes up to a second to notice that its port was opened."""
    pauses = random.Random(count)
    times = []
    for _ in range(count + 1):
        time.sleep(pauses.uniform(*PAUSE_SECONDS))
        started = time.perf_counter()
        press(KEY)
        expect(KEY)
        times.append(time.perf_counter() - started)
    return times[1:]


def main(uuid: str, count: int) -> list[float]:
    libvirt, _ = import_libvirt()
    connection = libvirt.open(None)
    stream = connection.newStream()
    connection.lookupByUUIDString(uuid).openConsole(None, stream, libvirt.VIR_DOMAIN_CONSOLE_FORCE)

    def expect(key: bytes) -> None:
        while key not in stream.recv(1024):
            pass

    times = time_echoes(count, stream.send, expect)
    stream.abort()
    return times


if __name__ == "__main__":
    print(json.dumps(main(sys.argv[1], int(sys.argv[2]))))
