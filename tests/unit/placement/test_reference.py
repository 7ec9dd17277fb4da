"""The reference page says what the stages say."""

from pathlib import Path

from tools.reference.stages import render

PAGE = Path(__file__).parents[3] / "docs" / "reference" / "stages.md"


def test_the_page_is_not_stale() -> None:
    assert PAGE.read_text() == render(), "write it again: python -m tools.reference.stages > docs/reference/stages.md"
