"""A physical host: its power, and the faults that it has now."""

import math
from collections import Counter

from tests.overlap.year.defects import Defect
from tests.overlap.year.libvirt import Libvirt

BOOT_SECONDS = 60
STOP_SECONDS = 10  # for the daemons, and then for the guests


class Machine:
    def __init__(self, site, number: int) -> None:
        self.site = site
        self.name = f"h{number}"
        self.address = f"192.0.2.{number}"
        self.node_id = 0
        self.is_control_host = number <= 3
        self.is_on = False
        self.is_hung = False  # its kernel, and so its guests too
        self.daemons = None  # while they run
        self.boots = 0
        self.shutdown_began_at = -math.inf  # since its last boot
        self.defects = Counter[Defect]()  # faults can overlap
        self.clock_offset_seconds = 0
        self.is_closed = False  # by a person
        self.is_kept_off = False  # likewise
        self.opened_at = 0.0  # by a person
        self.libvirt = Libvirt.of(self)

    def has(self, *defects: Defect) -> bool:
        return any(self.defects[defect] for defect in defects)

    @property
    def is_reachable(self) -> bool:
        """Whether its servers and daemons run, and the other hosts can talk to them."""
        return self.daemons is not None and not self.is_hung and not self.defects[Defect.CUT_OFF]

    @property
    def has_bad_disk(self) -> bool:
        return self.has(Defect.DISK_HANGS, Defect.DISK_FULL)

    def switch_on(self) -> None:
        if self.is_on or self.has(Defect.NO_POWER):
            return
        self.is_on = True
        self.boots += 1
        self.site.scheduler.start("boot", self, self._boot)

    def switch_off(self) -> None:
        if not self.is_on:
            return
        self.is_on = False
        self.is_hung = False
        self.daemons = None
        self.site.scheduler.kill(self)
        self.libvirt.power_off(lease_seconds=0)

    def shut_down(self) -> None:
        """Return when the host is off. A kernel that hangs ignores the request, so the power is cut in the end."""
        boots = self.boots
        if self.daemons is not None and not self.is_hung:
            self.daemons.stop.set()
            self.shutdown_began_at = self.site.clock()
        self.site.scheduler.wait_exactly(STOP_SECONDS)
        if self.boots == boots:
            self.switch_off()
            self.site.note(f"{self.name} has shut down")

    def _boot(self) -> None:
        self.site.scheduler.wait_exactly(BOOT_SECONDS)
        self.libvirt.power_on()
        self.shutdown_began_at = -math.inf
        self.daemons = self.site.start_daemons(self)
        self.site.note(f"{self.name} has booted")
