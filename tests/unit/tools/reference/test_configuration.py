"""The configuration reference page matches the key table."""

from __future__ import annotations

from pathlib import Path

from fleet.config.keys import KEYS
from tools.reference.configuration import COMMAND, page

PAGE = Path(__file__).parents[4] / "docs" / "reference" / "configuration.md"


def test_page_is_up_to_date() -> None:
    assert PAGE.read_text(encoding="utf-8") == page(), f"regenerate: {COMMAND}"


def test_every_key_has_one_line_with_its_meaning() -> None:
    lines = page().splitlines()

    for key in KEYS.values():
        [line] = [line for line in lines if line.startswith(f"| `{key.name}` |")]
        assert key.meaning in line
        assert line.count(" | ") == 3
