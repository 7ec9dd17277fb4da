"""Strict JSON: input that the framework would accept is refused before validation."""

from __future__ import annotations

import json
import time
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fleet.api.paging import Paging
from fleet.api.problems import BodyProblem
from fleet.api.routing import NESTING_MAX, parse
from fleet.model.errors import InvalidRequest
from fleet.model.timestamps import iso

LARGEST_BODY_SECONDS = 5.0
"""Thread CPU time: fifty times the usual. A pairwise comparison of names takes longer."""
TEXT = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"))
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**63) | st.floats(allow_nan=False, allow_infinity=False) | TEXT,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXT, inner, max_size=4),
    max_leaves=12,
)


@given(VALUES)
def test_ordinary_values_parse_unchanged(value: Any) -> None:
    assert parse(json.dumps(value).encode()) == value
    assert parse(json.dumps(value, ensure_ascii=False).encode()) == value


@pytest.mark.parametrize(
    ("body", "field"),
    [
        (b'{"a": NaN}', "body"),
        (b'{"a": -Infinity}', "body"),
        (b'{"a": 1e999}', "body"),
        (b'{"a": 1, "a": 2}', "a"),
        (b'{"a": {"b": 1, "b": 1}}', "b"),
        (b'{"a": "\\u0000"}', "a"),
        (b'{"a": [{"b": "\\ud800"}]}', "a.0.b"),
        (b'{"\\u0000": 1}', "?"),
        (b"\xff", "body"),
        (b"[" * 100_000, "body"),
        (b"1" * 10_000, "body"),
        (b"[" * (NESTING_MAX + 1) + b"]" * (NESTING_MAX + 1), "0"),
        (b'{"a": ' * NESTING_MAX + b"[]" + b"}" * NESTING_MAX, "a"),
    ],
)
@pytest.mark.usefixtures("paused_collector")
def test_invalid_json_value_is_refused_with_field(body: bytes, field: str) -> None:
    with pytest.raises(BodyProblem) as refused:
        parse(body)

    assert refused.value.errors[0]["field"] == field


def test_duplicate_key_is_found_quickly_in_largest_body() -> None:
    names = [*map(str, range(90_000)), "89999"]
    body = ("{" + ",".join(f'"{name}":0' for name in names) + "}").encode()
    began = time.thread_time()

    with pytest.raises(BodyProblem) as refused:
        parse(body)

    assert refused.value.errors[0]["field"] == "89999"
    assert time.thread_time() - began < LARGEST_BODY_SECONDS


def test_sibling_brackets_do_not_count_as_nesting() -> None:
    deep: Any = []
    for _ in range(NESTING_MAX - 2):
        deep = [deep]
    wide = [deep, *([] for _ in range(100))]

    assert parse(json.dumps(wide).encode()) == wide


def test_surrogate_pair_is_accepted() -> None:
    assert parse(b'{"a": "\\ud83d\\ude80"}') == {"a": "\N{ROCKET}"}


def test_database_microseconds_are_formatted_as_utc() -> None:
    assert iso(1_764_417_600_000_001) == "2025-11-29T12:00:00.000001Z"
    assert iso(None) is None


@pytest.mark.parametrize("cursor", ["", "x", "1", "1.2", "-1." + "a" * 36, "9" * 19 + "." + "a" * 36, "1." + "g" * 36])
def test_invalid_cursor_is_refused(cursor: str) -> None:
    with pytest.raises(InvalidRequest) as refused:
        Paging(cursor=cursor).position()

    assert refused.value.extra["errors"][0]["field"] == "cursor"


def test_cursors_round_trip() -> None:
    uuid = "00000000-0000-4000-8000-000000000000"

    assert Paging(cursor=f"17.{uuid}").position() == (17, uuid)
    assert Paging(cursor=None).position() is None
    assert Paging(cursor="42").number() == 42
    assert (Paging(cursor="node-1").last_name(), Paging(cursor=None).last_name()) == ("node-1", "")
    with pytest.raises(InvalidRequest):
        Paging(cursor="４２").number()
