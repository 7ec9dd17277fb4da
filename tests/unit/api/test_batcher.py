"""When the next batch of creates starts. The waits are made so long that a test hangs if one is not cut short."""

import asyncio

import pytest

from fleet.api import batcher
from fleet.model.access.actor import FLEET
from fleet.model.request import InstanceRequest
from fleet.services.operations.creation.create_batch import WaitingCreate

CREATE = WaitingCreate("ci", InstanceRequest(cpus=1, memory_mb=1), by=FLEET)
SECONDS = 60


@pytest.fixture
def batch_sizes(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    sizes = []

    def admit(_ctx, creates):
        sizes.append(len(creates))
        return ["made"] * len(creates)

    monkeypatch.setattr(batcher, "create_batch", admit)
    monkeypatch.setattr(batcher, "STALLED_SECONDS", 10 * SECONDS)
    monkeypatch.setattr(batcher, "GATHER_SECONDS_EACH", 10 * SECONDS)
    monkeypatch.setattr(batcher, "GATHER_SECONDS_MAX", 10 * SECONDS)
    return sizes


def run_clients(*pauses_of_clients: list[float]) -> None:
    """Each client sends one create after each of its pauses."""

    async def client(gatherer: batcher.Batcher, pauses: list[float]) -> None:
        for seconds in pauses:
            await asyncio.sleep(seconds)
            await gatherer.create(CREATE, 100)

    async def story() -> None:
        gatherer = batcher.Batcher(None)
        async with asyncio.timeout(SECONDS):
            await asyncio.gather(*(client(gatherer, pauses) for pauses in pauses_of_clients))

    asyncio.run(story())


def test_single_client_never_waits(batch_sizes: list[int]) -> None:
    run_clients([0, 0.01, 0])

    assert batch_sizes == [1, 1, 1]


def test_clients_of_a_batch_share_the_next_one(batch_sizes: list[int]) -> None:
    run_clients([0, 0], [0, 0.01], [0, 0.02])

    assert batch_sizes == [3, 3]


def test_batch_starts_without_a_client_that_does_not_return(batch_sizes: list[int], monkeypatch) -> None:
    monkeypatch.setattr(batcher, "GATHER_SECONDS_MAX", 0.01)
    run_clients([0, 0], [0])

    assert batch_sizes == [2, 1]
