"""Gathers the creates that wait in one process into batches. A create that comes alone does not wait."""

import asyncio
from contextlib import suppress
from typing import Final

from anyio.to_thread import run_sync

from fleet.ledger.capacity.admission import can_share
from fleet.services.base.context import Context
from fleet.services.operations.creation.create_batch import Result, WaitingCreate, create_batch
from fleet.services.operations.creation.new_instance import Created
from fleet.services.scheduling.place import Refusal

BATCH_MAX: Final = 64
BODY_BYTES_MAX: Final = 16 * 1024
"""A larger request is written alone, so that a batch stays below MariaDB's default `max_allowed_packet`."""
STALLED_SECONDS: Final = 0.25
"""When a batch takes longer, for example on a locked row, the next one starts beside it."""
TURNS_OF_A_REQUEST: Final = 2
"""The event loop reads a request in one turn and runs its route in the next."""

GATHER_SECONDS_EACH: Final = 0.001
"""The clients of a batch often send their next create at once, so the next batch waits this long for each of them."""
GATHER_SECONDS_MAX: Final = 0.01

_Entry = tuple[WaitingCreate, asyncio.Future[Result]]


class Batcher:
    """First come, first served. Use it from the event loop only."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._waiting: list[_Entry] = []
        self._running: set[asyncio.Task[None]] = set()
        self._dispatcher: asyncio.Task[None] | None = None
        self._expected = 0  # the size at which the next batch stops waiting
        self._has_expected = asyncio.Event()

    async def create(self, create: WaitingCreate, body_bytes: int) -> Created | Refusal:
        """Return or raise what `create_instance` does."""
        if body_bytes > BODY_BYTES_MAX or not can_share(create.request):
            return await run_sync(create.alone, self._ctx)
        future: asyncio.Future[Result] = asyncio.Future()
        self._waiting.append((create, future))
        if len(self._waiting) >= self._expected:
            self._has_expected.set()
        if self._dispatcher is None or self._dispatcher.done():
            self._dispatcher = asyncio.create_task(self._dispatch())
        result = await asyncio.shield(future)
        return await run_sync(result) if callable(result) else result

    async def _dispatch(self) -> None:
        while self._waiting:
            batch = self._waiting[:BATCH_MAX]
            self._waiting = self._waiting[BATCH_MAX:]
            task = asyncio.create_task(self._run(batch))
            # The event loop keeps only weak references to tasks.
            self._running.add(task)
            task.add_done_callback(self._running.discard)
            await asyncio.wait([task], timeout=STALLED_SECONDS)
            await self._gather(answered=len(batch))

    async def _gather(self, answered: int) -> None:
        """Send the answers and read the next requests before the next batch: two busy threads slow each other down."""
        self._expected = min(BATCH_MAX, len(self._waiting) + answered)
        if answered > 1 and len(self._waiting) < self._expected:
            self._has_expected.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(min(answered * GATHER_SECONDS_EACH, GATHER_SECONDS_MAX)):
                    await self._has_expected.wait()
        seen = -1
        while seen < len(self._waiting) < BATCH_MAX:
            seen = len(self._waiting)
            for _ in range(TURNS_OF_A_REQUEST):
                await asyncio.sleep(0)

    async def _run(self, batch: list[_Entry]) -> None:
        try:
            results = await run_sync(create_batch, self._ctx, [create for create, _ in batch])
        except Exception as error:  # noqa: BLE001  # each request of the batch raises it
            for _, future in batch:
                future.set_exception(error)
        else:
            for (_, future), result in zip(batch, results, strict=True):
                future.set_result(result)
