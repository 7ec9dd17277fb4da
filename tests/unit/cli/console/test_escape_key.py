"""The key that detaches a console."""

import pytest

from fleet.cli.console.escape_key import parse_escape_key
from fleet.cli.outcome import Misused


@pytest.mark.parametrize("text", ["ctrl-x", "Ctrl+X", "^X", "C-x", "Strg+x"])
def test_escape_key_in_its_usual_spellings(text):
    assert parse_escape_key(text) == ("Ctrl-X", b"\x18")


@pytest.mark.parametrize("text", ["x", "", "ctrl-ü", "ctrl-m", "^["])
def test_escape_key_must_be_a_control_key_of_its_own(text):
    with pytest.raises(Misused) as refused:
        parse_escape_key(text)

    assert "--escape ctrl-x" in refused.value.hint
