"""A guest's keyboard, through libvirt's `sendKey`.

QEMU drops a key without a word in three cases:

| case | remedy |
|---|---|
| The guest is paused. | The press is refused. |
| Presses arrive faster than QEMU plays them. | Each pause lasts at least as long as its press. |
| The guest does not empty its keyboard's 16 bytes in time. | A pause is repeated while a vCPU waits for the host. |
"""

import time
from contextlib import suppress
from typing import Any, Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.contract import Keyboard
from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.guest.screen import require_no_transfer
from fleet.hypervisor.libvirt.xml.display import has_display
from fleet.model.console.display import NoScreen
from fleet.model.console.keyboard import KeyPress
from fleet.model.domains.driver_errors import HypervisorError, refused

OPEN_SECONDS: Final = 4.0
HOLD_MS: Final = 10  # QEMU waits this long after each key has gone down or up
PAUSE_SECONDS_MAX: Final = 10.0


def open_keyboard(link: LibvirtConnection, uuid: str) -> Keyboard | NoScreen:
    def inspect(connection: Any) -> tuple[int, str]:
        domain = _listening_domain(link, connection, uuid)
        return domain.ID(), domain.XMLDesc(0)

    run, xml = link.call(inspect, OPEN_SECONDS, lane=LibvirtLane.GUEST, uuid=uuid)
    live = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    if not has_display(live):
        return NoScreen.NO_DISPLAY
    if live.find("devices/input[@type='keyboard']") is None:
        raise refused("the guest's domain has no keyboard")
    return _LibvirtKeyboard(link, uuid, run)


class _LibvirtKeyboard(Keyboard):
    def __init__(self, link: LibvirtConnection, uuid: str, run: int) -> None:
        self._link = link
        self._uuid = uuid
        self._run = run  # the domain's id, which changes with each start
        self._waits_ns: dict[str, int] = {}  # at the end of the last pause

    def press(self, keys: KeyPress, interval_ms: int) -> None:
        def send(connection: Any) -> None:
            domain = _listening_domain(self._link, connection, self._uuid)
            if domain.ID() != self._run:  # the rest of a text is not meant for the next boot
                raise refused("the guest has been started anew")
            domain.sendKey(self._link.libvirt.VIR_KEYCODE_SET_LINUX, HOLD_MS, list(keys), len(keys), 0)

        self._link.call(send, lane=LibvirtLane.GUEST, uuid=self._uuid)
        self._pause(max(interval_ms, 2 * HOLD_MS * len(keys)) / 1000)

    def _pause(self, seconds: float) -> None:
        """Wait until each vCPU was free to run for half that time."""
        began = time.monotonic()
        before = self._waits_ns or self._read_waits()
        while time.monotonic() - began < PAUSE_SECONDS_MAX:
            time.sleep(seconds)
            slept_seconds = time.monotonic() - began
            self._waits_ns = self._read_waits()
            waits_ns = [total - before.get(vcpu, total) for vcpu, total in self._waits_ns.items()]
            if slept_seconds - max(waits_ns, default=0) / 1e9 >= seconds / 2:
                return

    def _read_waits(self) -> dict[str, int]:
        """Return how long each vCPU has waited for a processor so far; nothing if that is unknown."""
        libvirt = self._link.libvirt

        def read(connection: Any) -> dict[str, int]:
            domain = connection.lookupByUUIDString(self._uuid)
            flags = libvirt.VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT
            found = connection.domainListGetStats([domain], libvirt.VIR_DOMAIN_STATS_VCPU, flags)
            return {name: value for _, stats in found for name, value in stats.items() if name.endswith(".delay")}

        with suppress(HypervisorError):  # the key may have switched the guest off
            return self._link.call(read, lane=LibvirtLane.GUEST, uuid=self._uuid)
        return {}


def _listening_domain(link: LibvirtConnection, connection: Any, uuid: str) -> Any:
    """Return the domain if it takes keys now."""
    libvirt = link.libvirt
    domain = link.find(connection, uuid)
    if domain is None or not domain.isActive():
        raise refused("the guest does not run")
    require_no_transfer(libvirt, domain)
    if domain.state()[0] != libvirt.VIR_DOMAIN_RUNNING:
        raise refused("the guest is paused, and takes no keys; start it")
    return domain
