"""Asking a guest to shut down or to reboot. Windows may ignore the power button, so its agent comes first.

| the agent                                   | fleet                                                    |
|---------------------------------------------|----------------------------------------------------------|
| is not connected, hangs, or refuses         | presses the button at once                               |
| takes the command to stop                   | waits `patience_seconds`, and then presses the button    |
| takes the command to reboot                 | presses no button from then on                           |
| is connected ASK_AGAIN_SECONDS later        | asks it again                                            |

libvirt's own call for the agent blocks for up to a minute while the guest shuts down, and a few guests would take all
of libvirtd's threads. So this sends the command itself. The guest controls its agent, so no answer is an error.
"""

import json
import time
from dataclasses import dataclass
from typing import Any, Final

from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.hypervisor.libvirt.domain_states import domain_state
from fleet.hypervisor.libvirt.guest.addresses import AGENT_SECONDS
from fleet.hypervisor.libvirt.guest.freeze import has_connected_agent
from fleet.model.domains.domain import DomainState

PATIENCE_SECONDS_MAX: Final = 15.0
ASK_AGAIN_SECONDS: Final = 30.0
_AGENT_COMMAND_TIMEOUT: Final = 112  # libvirt's error code since 11.2; before, it reports an unresponsive agent


@dataclass(kw_only=True, eq=False)
class ShutdownRequests:
    """The requests of one stop or reboot. Its methods block, so use them only inside `LibvirtConnection.call`."""

    link: LibvirtConnection
    grace_seconds: float
    _asked_at: float = float("-inf")
    _taken_at: float = float("-inf")
    _has_pressed: bool = False

    def ask_to_stop(self, domain: Any) -> None:
        if self._leaves_it_to_agent(domain, "powerdown"):
            return
        lib = self.link.libvirt
        try:
            domain.shutdownFlags(self.link.qemu_flags(lib.VIR_DOMAIN_SHUTDOWN_ACPI_POWER_BTN))
        except lib.libvirtError:
            if domain_state(*domain.state()) is DomainState.RUNNING:  # else it has just obeyed an earlier request
                raise

    def ask_to_reboot(self, domain: Any) -> None:
        """After a press, libvirt turns the guest's next power-off into a reset, however late that comes.

        So the agent must then power off, and a guest whose agent has begun a reboot gets no press.
        """
        power_events = self.link.power_events[domain.UUIDString()]
        if self._leaves_it_to_agent(domain, "powerdown" if self._has_pressed else "reboot"):
            return
        is_under_way = self._taken_at > float("-inf")
        if not is_under_way and self.link.power_events[domain.UUIDString()] == power_events:
            domain.reboot(self.link.qemu_flags(self.link.libvirt.VIR_DOMAIN_REBOOT_ACPI_POWER_BTN))
            self._has_pressed = True

    @property
    def patience_seconds(self) -> float:
        """The button keeps at least half of the guest's time."""
        return min(PATIENCE_SECONDS_MAX, self.grace_seconds / 2)

    def _leaves_it_to_agent(self, domain: Any, mode: str) -> bool:
        now = time.monotonic()
        if now >= self._asked_at + ASK_AGAIN_SECONDS and has_connected_agent(domain):
            self._asked_at = now
            if self._is_taken(domain, mode):
                self._taken_at = now
                return True
        return now < self._taken_at + self.patience_seconds

    def _is_taken(self, domain: Any, mode: str) -> bool:
        """An agent answers `guest-shutdown` only if that fails. The ping tells its silence from a hang."""
        lib = self.link.libvirt
        is_alive = False
        try:
            domain.agentSetResponseTimeout(AGENT_SECONDS)
            self._send(domain, {"execute": "guest-ping"})
            is_alive = True
            self._send(domain, {"execute": "guest-shutdown", "arguments": {"mode": mode}})
        except lib.libvirtError as error:
            is_silent = error.get_error_code() in {lib.VIR_ERR_AGENT_UNRESPONSIVE, _AGENT_COMMAND_TIMEOUT}
            return is_alive and (is_silent or not has_connected_agent(domain))
        except (UnicodeError, SystemError):  # how libvirt's Python module fails on a text that is not UTF-8
            return False
        return True

    def _send(self, domain: Any, command: dict[str, Any]) -> None:
        self.link.libvirt_qemu.qemuAgentCommand(domain, json.dumps(command), AGENT_SECONDS, 0)
