"""How long a change of a guest's power may take. Each limit grows with its memory."""

from typing import Final, NamedTuple


class PowerLimit(NamedTuple):
    base_seconds: int
    seconds_per_gb: int

    def seconds(self, memory_mb: int) -> int:
        return self.base_seconds + self.seconds_per_gb * memory_mb // 1024


START: Final = PowerLimit(600, 8)  # for a device, QEMU clears and pins all memory on one thread
DESTROY: Final = PowerLimit(45, 1)
SLEEP: Final = PowerLimit(1800, 30)  # like the next one, for a disk of 34 MiB/s
WAKE: Final = PowerLimit(600, 30)
