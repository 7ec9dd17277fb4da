"""The stage reference page matches the code."""

from pathlib import Path

from tools.reference.stages import render

PAGE = Path(__file__).parents[4] / "docs" / "development" / "stages.md"


def test_page_is_not_stale() -> None:
    assert PAGE.read_text() == render(), "regenerate: python -m tools.reference.stages > docs/development/stages.md"
