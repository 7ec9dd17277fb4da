"""Stands in for the fence agents. A BMC has the power of its host's cable, and a network of its own."""

from collections.abc import Callable

from fleet.model.fencing.fence_devices import FenceDevice
from fleet.model.fencing.fencing import Power
from fleet.services.fencing.fence_agent import AgentFailed
from tests.overlap.violation import Violation
from tests.overlap.year.defects import Defect
from tests.overlap.year.machine import Machine

TIMEOUT_SECONDS = 20


class Bmcs:
    def __init__(self, site) -> None:
        self._site = site

    def power_off(self, device: FenceDevice, watch: Callable[[], None]) -> None:
        machine = self._reach(device, watch)
        if not machine.is_on:
            return
        is_requested = machine.is_kept_off
        if machine.is_closed and not is_requested:
            raise Violation("fleet switched off a host that a person had closed", machine.name)
        if machine.is_reachable and machine.daemons.answer and not is_requested:
            raise Violation("fleet switched off a host that answers", machine.name)
        machine.switch_off()
        self._site.note(f"fleet switches {machine.name} off")

    def power_on(self, device: FenceDevice, watch: Callable[[], None]) -> None:
        machine = self._reach(device, watch)
        if not machine.is_on:
            if machine.is_closed:
                raise Violation("fleet switched on a host that a person had closed", machine.name)
            machine.switch_on()
            self._site.note(f"fleet switches {machine.name} on")

    def read_power(self, device: FenceDevice, watch: Callable[[], None], seconds: float | None = None) -> Power:
        return Power.ON if self._reach(device, watch, seconds).is_on else Power.OFF

    def _reach(self, device: FenceDevice, watch: Callable[[], None], seconds: float | None = None) -> Machine:
        watch()
        machine = self._site.machines[device.options["ip"].removesuffix("-bmc")]
        if machine.has(Defect.NO_POWER, Defect.SILENT_BMC):
            self._site.scheduler.wait(seconds or TIMEOUT_SECONDS)
            watch()
            raise AgentFailed("the device did not answer")
        return machine
