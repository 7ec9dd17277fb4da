"""uvicorn's WebSocket protocol, with a deadline for closing. The server imports it with the first WebSocket."""

from typing import Any, Final

from uvicorn.protocols.websockets.websockets_sansio_impl import WebSocketsSansIOProtocol

CLOSING_SECONDS_MAX: Final = 10


class BoundedWebSocketProtocol(WebSocketsSansIOProtocol):
    _closing_seconds = 0

    async def send(self, message: Any) -> None:
        await super().send(message)
        if self.close_sent:  # else uvicorn logs a refusal with a problem document as an unfinished handshake
            self.handshake_complete = True

    def tick(self) -> None:
        """A closed transport waits until its buffer is empty, which is for ever if the client does not read."""
        if self.transport.is_closing():
            self._closing_seconds += 1
            if self._closing_seconds > CLOSING_SECONDS_MAX:
                self.transport.abort()
