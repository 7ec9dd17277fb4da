"""A node with room, and creates through the command line."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from tests.support.api.served import Ended, Served


@pytest.fixture(scope="module", autouse=True)
def room(served: Served) -> None:
    served.node("cli", memory_max=2**20, memory_available=2**20, cpu_schedulable=200, cpu_threads=202)


def created(fleet: Callable[..., Ended], *more: str, name: str = "web") -> dict[str, Any]:
    made = fleet("instance", "create", name, "--cpus", "1", "--memory", "64", "--disk", "1", "--json", *more)
    assert made.code == 0, made
    answer: dict[str, Any] = made.json
    return answer
