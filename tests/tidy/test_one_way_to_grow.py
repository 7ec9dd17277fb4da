"""Only admission contains the statements that charge a node or create a charge."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.tidy.tree import python_files, refuse, text_of

ADMISSION = "src/fleet/ledger/capacity/admission.py"
GROWS = {
    "a charge is made": re.compile(r"INSERT\s+INTO\s+charges\b"),
    "a node's use is added to": re.compile(r"used_instances\s*=\s*used_instances\s*\+"),
    "a charge changes its node": re.compile(r"UPDATE\s+charges\s+SET\s+node_id\b"),
}


@pytest.mark.parametrize("what", GROWS)
def test_only_admission_increases_usage(what: str) -> None:
    places = {
        str(path) for path in python_files() if path.is_relative_to("src/fleet") and GROWS[what].search(text_of(path))
    }

    assert ADMISSION in places, "the statement changed: update the pattern"
    assert len(GROWS[what].findall(text_of(Path(ADMISSION)))) == 1, "the statement must exist once"
    refuse(f"{path}: {what}; only {ADMISSION} may" for path in sorted(places - {ADMISSION}))
