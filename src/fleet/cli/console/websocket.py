"""Opens a WebSocket to the API, with the address, CA and token of the command's HTTP client."""

import json
import logging
import ssl
from contextlib import suppress
from http import HTTPStatus
from typing import Final

from websockets.exceptions import InvalidStatus, WebSocketException
from websockets.sync.client import ClientConnection, connect

from fleet.cli.console.duplex_tls import DuplexTlsSocket
from fleet.cli.outcome import Unexpected
from fleet.cli.printing.refusal_text import describe_refusal
from fleet.cli.session import CliContext
from fleet.client import Unreachable
from fleet.client.errors import reason
from fleet.client.session import ANSWER_SECONDS

PING_TIMEOUT_SECONDS: Final = 60
CLOSE_SECONDS: Final = 1


def open_websocket(cli: CliContext, path: str) -> ClientConnection:
    """Call it right after a request, which has found a host that answers, and renewed the token if necessary."""
    logging.getLogger("websockets").addHandler(logging.NullHandler())  # else a lost connection prints a traceback
    url = cli.api.url
    scheme, _, address = url.partition("://")
    tls = None
    if scheme.lower() == "https":
        tls = ssl.create_default_context(cafile=cli.api.ca_file)
        tls.sslsocket_class = DuplexTlsSocket
    try:
        return connect(
            f"{'wss' if tls else 'ws'}://{address}{path}",
            ssl=tls,
            additional_headers={"Authorization": f"Bearer {cli.api.token()}"},
            proxy=None,  # as for all other requests
            compression=None,
            open_timeout=ANSWER_SECONDS,
            ping_timeout=PING_TIMEOUT_SECONDS,
            close_timeout=CLOSE_SECONDS,
            legacy=True,
        )
    except InvalidStatus as error:
        response = error.response
    except (OSError, WebSocketException) as error:
        raise Unreachable(f"{url} does not answer (WebSocket {path}): {reason(error)}") from error
    if response.status_code == HTTPStatus.OK:  # the log, which a plain GET of this path returns
        raise Unexpected(f"{url} does not speak WebSocket: let its proxy pass the headers Upgrade and Connection on")
    document = None
    with suppress(ValueError):
        document = json.loads(response.body)
    if isinstance(document, dict) and "code" in document:
        raise describe_refusal(document, path, None)
    raise Unexpected(f"{url} refused the WebSocket with {response.status_code} {response.reason_phrase}")
