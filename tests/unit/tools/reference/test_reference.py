"""The reference pages match the routes and commands."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tools.reference import cli, permissions, rest

FOLDER = Path(__file__).parents[4] / "docs" / "reference"


@pytest.mark.parametrize(
    ("name", "page", "command"),
    [
        ("rest.md", rest.page, rest.COMMAND),
        ("permissions.md", permissions.page, permissions.COMMAND),
        ("cli.md", cli.page, cli.COMMAND),
    ],
)
def test_page_is_up_to_date(name: str, page: Callable[[], str], command: str) -> None:
    assert (FOLDER / name).read_text(encoding="utf-8") == page(), f"regenerate: {command}"
