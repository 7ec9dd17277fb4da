"""The inbox of a worker that has one node, of which a fleet has thousands."""

import time
from collections.abc import Iterable, Sequence
from typing import Any, Final

import redis
from redis.connection import ConnectionInterface

from fleet.queue.jobs import Inbox

BLOCK_SECONDS: Final = 20  # the blocked connection of a dead machine can take a wake-up for this long
LATE_SECONDS_MAX: Final = 2.0


class QuietInbox(Inbox):
    """One BLPOP stays open over several calls of `take`.

    So an idle worker costs Redis few commands, and its loop still feeds the watchdog and sees a signal each second.
    """

    _blocked: ConnectionInterface | None = None
    _lost_at = 0.0

    def serve(self, node_ids: Iterable[int]) -> None:
        wanted = set(node_ids)
        if wanted != self._node_ids:
            self.close()
        super().serve(wanted)

    def doubt_server(self) -> None:
        """Give up an open BLPOP, because another connection has found the server dead. Any thread may call this."""
        self._lost_at = float("-inf")

    def close(self) -> None:
        """End an open BLPOP, which would take a wake-up from the next worker."""
        if self._blocked is not None:
            self._blocked.disconnect()  # type: ignore[no-untyped-call]
            self._release(self._blocked)

    def _pop(self, keys: list[str], seconds: float) -> Sequence[Any] | None:
        try:
            connection = self._blocked or self._block(keys)
            if connection.can_read(seconds):
                found: Sequence[Any] | None = connection.read_response()
                self._release(connection)
                return found
        except redis.RedisError:
            self.close()
            raise
        if time.monotonic() >= self._lost_at:
            self.close()
            raise redis.TimeoutError("no reply to BLPOP")
        return None

    def _block(self, keys: list[str]) -> ConnectionInterface:
        connection: ConnectionInterface = self._client.connection_pool.get_connection()
        self._blocked = connection
        self._lost_at = time.monotonic() + BLOCK_SECONDS + LATE_SECONDS_MAX
        connection.send_command("BLPOP", *keys, BLOCK_SECONDS)  # type: ignore[no-untyped-call]
        return connection

    def _release(self, connection: ConnectionInterface) -> None:
        self._blocked = None
        self._client.connection_pool.release(connection)  # type: ignore[arg-type]
