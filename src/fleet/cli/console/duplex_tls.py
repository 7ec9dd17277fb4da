"""A TLS socket that one thread can read while another writes, as the threaded client of `websockets` does.

OpenSSL allows one call at a time on a connection, and Python 3.11 does not enforce that. A write that overlaps the
arrival of TLS 1.3's session tickets can be lost, or break the connection.
"""

import selectors
import socket
import ssl
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

from typing_extensions import Buffer

_Result = TypeVar("_Result")
_openssl: Final = threading.Lock()  # no call waits while it has this lock, so all sockets can share it


class DuplexTlsSocket(ssl.SSLSocket):
    """For `SSLContext.sslsocket_class`. It waits outside OpenSSL, so that a reader holds up no writer."""

    def recv(self, buflen: int = 1024, flags: int = 0) -> bytes:
        return self._when_ready(partial(super().recv, buflen, flags), selectors.EVENT_READ)

    def send(self, data: Buffer, flags: int = 0) -> int:
        return self._when_ready(partial(super().send, data, flags), selectors.EVENT_WRITE)

    def settimeout(self, value: float | None) -> None:
        with _openssl:
            super().settimeout(value)

    def close(self) -> None:
        with _openssl, suppress(OSError):
            self.shutdown(socket.SHUT_RDWR)  # closing alone would leave a reader waiting
        super().close()

    def _when_ready(self, call: Callable[[], _Result], event: int) -> _Result:
        while True:
            with _openssl:
                seconds = self.gettimeout()
                super().settimeout(0)
                try:
                    return call()
                except ssl.SSLWantReadError:
                    awaited = selectors.EVENT_READ
                except ssl.SSLWantWriteError:
                    awaited = selectors.EVENT_WRITE
                except BlockingIOError:  # after `shutdown`, it is a plain socket
                    awaited = event
                finally:
                    super().settimeout(seconds)
            with selectors.PollSelector() as selector:  # epoll would forget a socket that is closed
                selector.register(self, awaited)
                if not selector.select(seconds):
                    raise TimeoutError("timed out")
