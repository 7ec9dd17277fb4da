"""When a token's entry in the cache ends, all requests that bring the token miss it at once. One check serves them."""

from typing import Final

from anyio import Event, move_on_after
from anyio.to_thread import run_sync

from fleet.services.access.authentication import NODE_TOKEN_PREFIX, Authenticator
from fleet.services.access.caller import Caller

WAIT_SECONDS_MAX: Final = 0.1
"""A database that hangs delays a request's own check by this much."""


class TokenChecks:
    """Use it from the event loop only."""

    def __init__(self) -> None:
        self._running: dict[str, Event] = {}  # by token

    async def verify(self, auth: Authenticator, token: str, address: str) -> Caller:
        """A request that has waited trusts only the cache: the other check may have begun before a revocation."""
        if token.startswith(NODE_TOKEN_PREFIX):  # never cached
            return await run_sync(auth.verify, token, address)
        if token in self._running:
            with move_on_after(WAIT_SECONDS_MAX):
                await self._running[token].wait()
            caller = auth.cached(token)
            return await run_sync(auth.verify, token, address) if caller is None else caller
        self._running[token] = Event()
        try:
            return await run_sync(auth.verify, token, address)
        finally:
            self._running.pop(token).set()
