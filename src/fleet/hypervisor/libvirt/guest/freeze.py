"""Freezing a guest's file systems through its agent, for a short time.

The guest controls its agent, so no answer is an error. A file in the guest's folder exists from before the freeze until
the agent has confirmed the thaw. It tells a restarted worker which guests to thaw.
"""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.guest.addresses import AGENT_SECONDS
from fleet.model.domains.driver_errors import HypervisorError
from fleet.telemetry import get_logger
from fleet.time_limit import in_thread

FREEZE_SECONDS: Final = 7  # for the guest to write its caches to the disk
ACTION_SECONDS: Final = 1.0  # the thaw begins at most this much later
THAW_PAUSE_SECONDS: Final = 1.0
THAW_SECONDS_MAX: Final = 600.0
MAY_BE_FROZEN: Final = "may-be-frozen"
_CONNECTED_AGENT: Final = "devices/channel/target[@name='org.qemu.guest_agent.0'][@state='connected']"

_log = get_logger(__name__)


def has_connected_agent(domain: Any) -> bool:
    return ET.fromstring(domain.XMLDesc(0)).find(_CONNECTED_AGENT) is not None  # noqa: S314 - libvirt wrote it


@dataclass(frozen=True, slots=True)
class GuestFreeze:
    link: LibvirtConnection
    uuid: str
    folder: Path  # of the guest
    seconds: int = FREEZE_SECONDS

    @property
    def may_be_frozen(self) -> bool:
        return self._flag.exists()

    @property
    def _flag(self) -> Path:
        return self.folder / MAY_BE_FROZEN

    def during(self, domain: Any, action: Callable[[], object]) -> bool:
        """Run `action` inside a call to libvirt. Return whether the guest was frozen from its start to its end."""
        is_running = domain.state()[0] == self.link.libvirt.VIR_DOMAIN_RUNNING
        if not is_running or not has_connected_agent(domain) or self.may_be_frozen:
            action()
            return False
        is_overdue = threading.Event()

        def thaw_early() -> None:
            is_overdue.set()
            self._ask_to_thaw(domain)

        self._flag.touch()
        timer = threading.Timer(self.seconds + ACTION_SECONDS, thaw_early)
        timer.daemon = True
        timer.start()
        try:
            is_frozen = self._ask_to_freeze(domain)
            action()
            return is_frozen and not is_overdue.is_set()
        finally:
            timer.cancel()
            if not self._ask_to_thaw(domain):
                in_thread("thaw", self._insist)

    def thaw(self) -> None:
        """Thaw the guest if it may be frozen. An agent that does not answer is asked again in the background."""
        if not self._try_to_thaw():
            in_thread("thaw", self._insist)

    def _try_to_thaw(self) -> bool:
        if self.may_be_frozen and self.link.on_domain(self.uuid, self._ask_to_thaw, lane=LibvirtLane.GUEST) is None:
            return True  # the domain is gone
        return not self.may_be_frozen

    def _insist(self) -> None:
        """An agent that is still busy with the freeze answers only afterwards."""
        deadline = time.monotonic() + THAW_SECONDS_MAX
        while time.monotonic() < deadline:
            time.sleep(THAW_PAUSE_SECONDS)
            with suppress(HypervisorError):
                if self._try_to_thaw():
                    return
        _log.warning("guest.not_thawed", instance_id=self.uuid, hint="if the guest hangs: fleet instance reboot --hard")

    def _ask_to_freeze(self, domain: Any) -> bool:
        try:
            domain.agentSetResponseTimeout(self.seconds)
            return bool(domain.fsFreeze())  # the number of file systems
        except (self.link.libvirt.libvirtError, UnicodeError, SystemError):  # the last two: an answer that is not UTF-8
            return False

    def _ask_to_thaw(self, domain: Any) -> bool:
        try:
            if domain.isActive():
                domain.agentSetResponseTimeout(AGENT_SECONDS)
                domain.fsThaw()
        except (self.link.libvirt.libvirtError, UnicodeError, SystemError):
            return False
        self._flag.unlink(missing_ok=True)
        return True
