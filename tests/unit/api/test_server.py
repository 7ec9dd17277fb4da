"""uvicorn on a listening socket."""

import asyncio
import socket
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager

import uvloop

from fleet.api.server import ACCEPTS_PER_TURN, ApiServer, listen
from tests.servers import HOST, free_port

TURNS = 2
TURNS_OF_A_CONNECTION = 2  # from its accept until uvicorn knows it


async def application(_scope, _receive, _send) -> None:
    pass


@asynccontextmanager
async def serving(server: ApiServer, port: int) -> AsyncIterator[None]:
    task = asyncio.create_task(server.serve(listen(HOST, port, 1)))
    while not server.started and not task.done():  # noqa: ASYNC110 - uvicorn has no event for this
        await asyncio.sleep(0.01)
    yield
    server.should_exit = True
    await task


def test_a_burst_of_connections_is_accepted_in_a_few_turns_of_the_loop() -> None:
    server = ApiServer(application, lambda: True, None)
    port = free_port()

    async def accept_burst() -> int:
        async with serving(server, port):
            with ExitStack() as clients:
                for _ in range(TURNS * ACCEPTS_PER_TURN):
                    clients.enter_context(socket.create_connection((HOST, port), timeout=60))
                for _ in range(TURNS + TURNS_OF_A_CONNECTION):
                    await asyncio.sleep(0)
                return len(server.server_state.connections)

    assert uvloop.run(accept_burst()) >= 50


def test_a_busy_loop_sends_heartbeats_by_the_clock() -> None:
    heartbeats = []

    def heartbeat() -> bool:
        heartbeats.append(time.monotonic())
        return True

    server = ApiServer(application, heartbeat, None)

    async def work_in_long_turns() -> None:
        async with serving(server, free_port()):
            heartbeats.clear()
            for _ in range(8):  # too few for ten ticks of uvicorn
                time.sleep(0.5)  # noqa: ASYNC251 - the work of a turn
                await asyncio.sleep(0)

    uvloop.run(work_in_long_turns())

    assert len(heartbeats) >= 2
