import pytest

from fleet.storage.firmware_state import FirmwareState

VARIABLES = bytes(16) + b"variables"


@pytest.mark.parametrize("variables", [None, VARIABLES])
@pytest.mark.parametrize("tpm", [None, b"seeds"])
def test_state_is_unpacked_as_it_was(variables, tpm):
    state = FirmwareState(variables=variables, tpm=tpm)
    assert FirmwareState.unpack(state.packed()) == state


def test_variables_without_a_tpm_stay_a_plain_file():
    assert FirmwareState(variables=VARIABLES).packed() == VARIABLES


@pytest.mark.parametrize("kept_bytes", [20, -1])
def test_cut_state_is_refused(kept_bytes):
    with pytest.raises(ValueError, match=r"cut short|bytes, not"):
        FirmwareState.unpack(FirmwareState(variables=VARIABLES, tpm=b"seeds").packed()[:kept_bytes])


def test_guest_cannot_pass_its_variables_off_as_a_tpm():
    state = FirmwareState(variables=FirmwareState(variables=VARIABLES, tpm=b"forged").packed())
    assert FirmwareState.unpack(state.packed()) == state


def test_no_log_can_show_the_state():
    assert "seeds" not in repr(FirmwareState(tpm=b"seeds"))
