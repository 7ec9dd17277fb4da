"""The order of agent and button."""

import json
from collections import Counter
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from fleet.hypervisor.libvirt.guest import shutdown
from fleet.hypervisor.libvirt.guest.shutdown import ASK_AGAIN_SECONDS, PATIENCE_SECONDS_MAX, ShutdownRequests

INTERNAL_ERROR = 1
UNRESPONSIVE = 86


class LibvirtError(Exception):
    def get_error_code(self):
        return self.args[0]


class Guest:
    """`asked` has what has reached it."""

    def __init__(self):
        self.agent = "obeys"
        self.asked = []
        self.now = 0.0

    def UUIDString(self):  # noqa: N802 - libvirt's name
        return "uuid"

    def XMLDesc(self, _flags):  # noqa: N802 - libvirt's name
        state = "disconnected" if self.agent == "is absent" else "connected"
        channel = f"<channel><target name='org.qemu.guest_agent.0' state='{state}'/></channel>"
        return f"<domain><devices>{channel}</devices></domain>"

    def agentSetResponseTimeout(self, _seconds):  # noqa: N802 - libvirt's name
        pass

    def shutdownFlags(self, _flags):  # noqa: N802 - libvirt's name
        self.asked.append("button")

    reboot = shutdownFlags

    def ask_agent(self, request, _seconds, _flags):
        command = json.loads(request)
        assert self.agent != "is absent"
        if self.agent == "hangs":
            raise LibvirtError(UNRESPONSIVE)
        if self.agent == "talks nonsense":
            raise UnicodeError
        if command["execute"] == "guest-shutdown":
            if self.agent == "refuses":
                raise LibvirtError(INTERNAL_ERROR)
            self.asked.append(command["arguments"]["mode"])
            raise LibvirtError(UNRESPONSIVE)


@pytest.fixture
def guest(monkeypatch):
    made = Guest()
    monkeypatch.setattr(shutdown, "time", SimpleNamespace(monotonic=lambda: made.now))
    return made


def new_requests(grace_seconds=600):
    link = MagicMock(power_events=Counter())
    link.libvirt.libvirtError = LibvirtError
    link.libvirt.VIR_ERR_AGENT_UNRESPONSIVE = UNRESPONSIVE
    link.libvirt_qemu.qemuAgentCommand = Guest.ask_agent
    return ShutdownRequests(link=link, grace_seconds=grace_seconds)


def ask_at(guest, ask, *times):
    for now in times:
        guest.now = now
        ask(guest)
    return guest.asked


@pytest.mark.parametrize("agent", ["is absent", "hangs", "refuses", "talks nonsense"])
@pytest.mark.parametrize("method", ["ask_to_stop", "ask_to_reboot"])
def test_button_comes_at_once_without_a_working_agent(guest, agent, method):
    guest.agent = agent

    assert ask_at(guest, getattr(new_requests(), method), 0, 5) == ["button", "button"]


def test_guest_that_ignores_its_agent_gets_the_button_and_then_the_agent_again(guest):
    asked = ask_at(guest, new_requests().ask_to_stop, 0, 5, PATIENCE_SECONDS_MAX, ASK_AGAIN_SECONDS)

    assert asked == ["powerdown", "button", "powerdown"]


def test_short_timeout_leaves_time_for_the_button(guest):
    assert ask_at(guest, new_requests(grace_seconds=10).ask_to_stop, 0, 5) == ["powerdown", "button"]


def test_guest_that_its_agent_reboots_gets_no_button(guest):
    requests = new_requests()
    requests.ask_to_reboot(guest)
    guest.agent = "is absent"

    assert ask_at(guest, requests.ask_to_reboot, 100) == ["reboot"]


def test_slow_reboot_gets_no_button_while_the_agent_is_still_connected(guest):
    assert ask_at(guest, new_requests().ask_to_reboot, 0, PATIENCE_SECONDS_MAX + 1) == ["reboot"]


def test_agent_that_connects_after_a_press_powers_off_for_libvirts_reset(guest):
    requests = new_requests()
    guest.agent = "is absent"
    requests.ask_to_reboot(guest)
    guest.agent = "obeys"

    assert ask_at(guest, requests.ask_to_reboot, 5) == ["button", "powerdown"]
