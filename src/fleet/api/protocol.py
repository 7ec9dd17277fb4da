"""uvicorn's HTTP protocol with a size limit for headers, a deadline for incomplete requests, and fewer writes."""

import asyncio
import socket
from contextlib import suppress
from typing import Final, cast

from uvicorn.protocols.http.httptools_impl import STATUS_LINE, HttpToolsProtocol, RequestResponseCycle

from fleet.api.metrics import PROBLEMS
from fleet.api.problems import problem

HEADER_BYTES_MAX: Final = 64 * 1024
REQUEST_SECONDS_MAX: Final = 10
UPLOAD_SILENCE_SECONDS_MAX: Final = 60
UPLOAD: Final = "fleet.upload"
"""A route sets this key in its scope to lift the deadline for as long as data keeps arriving."""


class _ResponseWriter:
    """The transport of one response. It sends the head together with the first part of the body.

    uvicorn writes them separately, which costs a second packet and a second TLS record, and wakes the client twice.
    """

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._has_head = False
        self._unsent = b""

    def write(self, data: bytes) -> None:
        if self._has_head:
            self._transport.write(self._unsent + data)
            self._unsent = b""
        else:
            self._has_head = True
            self._unsent = data

    def close(self) -> None:
        if self._unsent:  # the application failed after the head
            self.write(b"")
        self._transport.close()

    def __getattr__(self, name: str) -> object:
        return getattr(self._transport, name)


class BoundedProtocol(HttpToolsProtocol):
    """The server calls `tick` once a second, which is cheaper than a timer per request."""

    _header_bytes = 0
    _receiving = False
    _seconds = 0

    def data_received(self, data: bytes) -> None:
        self._receiving = True
        self._header_bytes += len(data)  # the callbacks reset this once the headers have ended
        super().data_received(data)
        if self._header_bytes > HEADER_BYTES_MAX:
            self._reject("headers_too_large", f"the headers are larger than {HEADER_BYTES_MAX} bytes")

    def on_headers_complete(self) -> None:
        if self._header_bytes > HEADER_BYTES_MAX:  # the last read may have included part of the body
            size = len(self.url) + sum(len(name) + len(value) + len(b": \r\n") for name, value in self.headers)
            if size > HEADER_BYTES_MAX:
                raise OverflowError  # stops the parser
        self._header_bytes = 0
        self._receiving = True
        super().on_headers_complete()
        cycle: RequestResponseCycle | None = self.cycle
        is_http = cycle is not None and cycle.scope is self.scope  # a WebSocket gets no cycle
        # No body follows the head of a response to HEAD, nor a `100 Continue`.
        if is_http and self.scope["method"] != "HEAD" and not self.expect_100_continue:
            self.cycle.transport = cast("asyncio.Transport", _ResponseWriter(self.transport))

    def send_400_response(self, msg: str) -> None:
        if self._header_bytes <= HEADER_BYTES_MAX:  # otherwise data_received sends a 431
            super().send_400_response(msg)

    def on_body(self, body: bytes) -> None:
        self._header_bytes = 0
        if UPLOAD in self.scope:
            self._seconds = 0
        super().on_body(body)

    def on_message_complete(self) -> None:
        self._seconds = 0
        self._receiving = False
        super().on_message_complete()

    def tick(self) -> None:
        cycle: RequestResponseCycle | None = self.cycle
        if self._receiving and not self.flow.read_paused:
            self._seconds += 1
            limit = UPLOAD_SILENCE_SECONDS_MAX if cycle is not None and UPLOAD in self.scope else REQUEST_SECONDS_MAX
            if self._seconds > limit:
                self._reject("request_timeout", f"the rest of the request did not arrive within {limit} s")
        elif self.timeout_keep_alive_task is None and (cycle is None or cycle.response_complete):
            # uvicorn starts this timer only with a response, so a silent connection would stay open forever.
            self.timeout_keep_alive_task = self.loop.call_later(self.timeout_keep_alive, self.transport.close)

    def shutdown(self) -> None:
        """TLS would wait for the peer to confirm the close, which an idle client never does. Output is still sent."""
        connection = self.transport.get_extra_info("socket")
        super().shutdown()
        if self.scheme == "https" and connection is not None and self.transport.is_closing():
            with suppress(OSError), connection.dup() as plain:  # uvloop's own object has no `shutdown`
                plain.shutdown(socket.SHUT_RD)

    def _reject(self, code: str, detail: str) -> None:
        """Close the connection. Send a problem document first, unless it would be mixed with another response."""
        if self.transport.is_closing():
            return
        PROBLEMS.labels(code).inc()
        cycle: RequestResponseCycle | None = self.cycle
        if cycle is not None and cycle.scope is self.scope:  # this request has reached the application
            may_respond = not cycle.response_started
        else:  # `cycle` is the previous request, if there was one
            may_respond = cycle is None or cycle.response_complete
        if may_respond:
            response = problem(code, detail, headers={"Connection": "close"})
            headers = b"".join(b"%s: %s\r\n" % header for header in response.raw_headers)
            self.transport.write(STATUS_LINE[response.status_code] + headers + b"\r\n" + response.body)
        self.transport.close()
