"""All error messages format values the same way."""

from __future__ import annotations

import pytest

from fleet.model.input_errors import SHOWN_MAX, path_part, shown


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("a b", "'a b'"),
        ("a\nb", r"'a\nb'"),
        ("x" * SHOWN_MAX, f"'{'x' * SHOWN_MAX}'"),
        ("x" * (SHOWN_MAX + 1), f"'{'x' * SHOWN_MAX}…'"),
        (7, "'7'"),
    ],
)
def test_value_is_quoted_on_one_line_and_truncated_inside_quotes(value: object, expected: str) -> None:
    assert shown(value) == expected


@pytest.mark.parametrize(
    ("key", "expected"), [("", '""'), ("a", "a"), ("a\nb", r"a\nb"), ("k" * 100, f"{'k' * SHOWN_MAX}…")]
)
def test_key_is_formatted_as_single_line_path_part(key: str, expected: str) -> None:
    assert path_part(key) == expected
