"""Large bodies are parsed off the event loop and small ones on it, with the same results."""

from __future__ import annotations

import json
import threading
from typing import Any

import anyio
import pytest
from starlette.types import Message

from fleet.api import routing
from fleet.api.problems import BodyProblem
from fleet.api.routing import INLINE_BYTES_MAX, StrictRequest

SECONDS_MAX = 60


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
