"""uvicorn on a listening socket."""

import asyncio
import socket
from contextlib import ExitStack

import uvloop

from fleet.api.server import ACCEPTS_PER_TURN, ApiServer, listen
from tests.servers import HOST, free_port

TURNS = 2
TURNS_OF_A_CONNECTION = 2  # from its accept until uvicorn knows it


def test_a_burst_of_connections_is_accepted_in_a_few_turns_of_the_loop() -> None:
    async def application(_scope, _receive, _send) -> None:
        pass

    server = ApiServer(application, lambda: True, None)
    port = free_port()

    async def accept_burst() -> int:
        serving = asyncio.create_task(server.serve(listen(HOST, port, 1)))
        while not server.started and not serving.done():  # noqa: ASYNC110 - uvicorn has no event for this
            await asyncio.sleep(0.01)
        with ExitStack() as clients:
            for _ in range(TURNS * ACCEPTS_PER_TURN):
                clients.enter_context(socket.create_connection((HOST, port), timeout=60))
            for _ in range(TURNS + TURNS_OF_A_CONNECTION):
                await asyncio.sleep(0)
            accepted = len(server.server_state.connections)
        server.should_exit = True
        await serving
        return accepted

    assert uvloop.run(accept_burst()) >= 50
