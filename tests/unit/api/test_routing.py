"""Request bodies: strict JSON, and large bodies off the event loop."""

from __future__ import annotations

import json
import threading
import time
from typing import Any

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st
from starlette.types import Message

from fleet.api import routing
from fleet.api.problems import BodyProblem
from fleet.api.routing import INLINE_BYTES_MAX, NESTING_MAX, StrictRequest, parse

LARGEST_BODY_SECONDS = 5.0
"""Thread CPU time: fifty times the usual. A pairwise comparison of names takes longer."""
TEXT = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"))
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**63) | st.floats(allow_nan=False, allow_infinity=False) | TEXT,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXT, inner, max_size=4),
    max_leaves=12,
)

SECONDS_MAX = 60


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


def reading(body: bytes) -> StrictRequest:
    async def receive() -> Message:
        return {"type": "http.request", "body": body, "more_body": False}

    return StrictRequest({"type": "http", "path": "/", "headers": []}, receive)


def test_large_body_does_not_block_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    served = threading.Event()
    # Parsing finishes only after another task has run.
    monkeypatch.setattr(routing, "parse", lambda _body: served.wait(SECONDS_MAX))

    async def run() -> Any:
        async def somebody_else() -> None:
            served.set()

        request = reading(b" " * (INLINE_BYTES_MAX + 1))
        async with anyio.create_task_group() as group:
            group.start_soon(somebody_else)
            return await request.json()

    assert anyio.run(run) is True


@pytest.mark.parametrize("size", [10, INLINE_BYTES_MAX + 1])
def test_validation_is_independent_of_body_size(size: int) -> None:
    async def read(body: bytes) -> Any:
        return await reading(body).json()

    filler = " " * size
    assert anyio.run(read, f'{{"a": 1}}{filler}'.encode()) == {"a": 1}
    with pytest.raises(json.JSONDecodeError):
        anyio.run(read, f'{{"a": {filler}'.encode())
    with pytest.raises(BodyProblem, match="appears twice"):
        anyio.run(read, f'{{"a": 1, "a": 2}}{filler}'.encode())
