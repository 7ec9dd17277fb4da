"""States that a real swtpm has written."""

import pytest

from fleet.hypervisor.libvirt.boot.tpm_identity import are_different_tpms
from tests.provision import SWTPM, required
from tests.support.guests.tpm_secret import cleared, new_state, with_owner_password, with_secret

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def state():
    required(SWTPM)
    return new_state()


@pytest.mark.parametrize("change", [cleared, with_owner_password, lambda state: with_secret(state, b"secret")])
def test_used_tpm_is_still_itself_and_no_other(state, change):
    changed = change(state)

    assert changed != state
    assert not are_different_tpms(changed, state)
    assert are_different_tpms(changed, new_state())


def test_unknown_format_is_not_called_another_tpm(state):
    other = new_state()
    magic_at = other.index(bytes.fromhex("12213443"))
    with_new_field = other[: magic_at + 4] + b"\x01" + other[magic_at + 4 :]

    for unknown in (b"", other[: magic_at + 20], other[: magic_at + 200], with_new_field):
        assert not are_different_tpms(unknown, state)
        assert not are_different_tpms(state, unknown)
