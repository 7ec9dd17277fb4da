"""The pauses between key presses, and the refusals, with a stand-in for libvirt and for the clock."""

from unittest.mock import Mock

import pytest

from fleet.hypervisor.libvirt.guest import keyboard
from fleet.model.domains.driver_errors import HypervisorError

LIVE = "<domain><devices><video><model type='vga'/></video><input type='keyboard'/></devices></domain>"


class Guest:
    """Its second vCPU waits for a processor until `starved_until`."""

    def __init__(self):
        self.now = 0.0
        self.starved_until = 0.0
        self.domain = Mock(**{"XMLDesc.return_value": LIVE, "ID.return_value": 1})
        connection = Mock(domainListGetStats=self._stats)
        self.link = Mock(call=lambda action, *_args, **_options: action(connection), find=lambda *_: self.domain)
        self.domain.state.return_value = [self.link.libvirt.VIR_DOMAIN_RUNNING]

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds

    def _stats(self, *_query):
        return [(self.domain, {"vcpu.0.delay": 0, "vcpu.1.delay": int(min(self.now, self.starved_until) * 1e9)})]


@pytest.fixture
def guest(monkeypatch):
    guest = Guest()
    monkeypatch.setattr(keyboard, "time", guest)
    return guest


@pytest.mark.parametrize(
    ("keys", "starved_seconds", "pause_seconds"),
    [((30,), 0, 0.04), ((29, 56, 111), 0, 0.06), ((30,), 0.99, 1.04), ((30,), 100, keyboard.PAUSE_SECONDS_MAX)],
)
def test_pause_outlasts_the_press_and_the_wait_for_a_processor(guest, keys, starved_seconds, pause_seconds):
    guest.starved_until = starved_seconds

    keyboard.open_keyboard(guest.link, "uuid").press(keys, 40)

    assert guest.now == pytest.approx(pause_seconds, rel=0.02)


def test_no_key_reaches_the_next_run_or_waits_for_a_migration(guest):
    libvirt = guest.link.libvirt
    opened = keyboard.open_keyboard(guest.link, "uuid")

    guest.domain.ID.return_value = 2
    with pytest.raises(HypervisorError, match="started anew"):
        opened.press((30,), 40)
    guest.domain.jobStats.return_value = {"operation": libvirt.VIR_DOMAIN_JOB_OPERATION_MIGRATION_OUT}
    with pytest.raises(HypervisorError, match="is migrating"):
        opened.press((30,), 40)

    guest.domain.sendKey.assert_not_called()


def test_display_without_a_keyboard_is_refused(guest):
    guest.domain.XMLDesc.return_value = LIVE.replace("keyboard", "tablet")

    with pytest.raises(HypervisorError, match="has no keyboard"):
        keyboard.open_keyboard(guest.link, "uuid")
