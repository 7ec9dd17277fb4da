"""`fleet instance screen`: serves a guest's screen on a loopback port, to one native viewer at a time."""

import os
import socket
import sys
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from websockets.exceptions import ConnectionClosed
from websockets.frames import CloseCode
from websockets.sync.client import ClientConnection

from fleet.cli.console.vnc_login import PasswordGate, greet_server
from fleet.cli.console.websocket import open_websocket
from fleet.cli.outcome import CliRefusal, Misused
from fleet.cli.printing.output import note
from fleet.cli.session import CliContext

ADDRESS: Final = "127.0.0.1"
READ_BYTES: Final = 16 * 1024
GATHER_SECONDS: Final = 0.005  # the API takes 200 messages a second, and a mouse can cause more
# After these close codes, a new connection may work. See docs/reference/console-protocol.md.
TRANSIENT_CLOSINGS: Final = frozenset({1000, 1001, 1012, 4004, 4005, 4006, 4007})


def serve_screen(cli: CliContext, instance: Mapping[str, Any], port: int) -> None:
    """Return when the viewer has left. VNC cannot resume a session, so an interrupted viewer gets a new password."""
    path = f"/instances/{instance['uuid']}"
    try:
        listener = socket.create_server((ADDRESS, port))
    except OSError as error:
        raise Misused(
            f"port {port} cannot be used: {os.strerror(error.errno or 0)}", "without --port, fleet takes a free one"
        ) from None
    with listener:
        open_websocket(cli, f"{path}/screen").close()  # a refusal must come before the user starts a viewer
        gate = PasswordGate(listener)
        while True:
            _invite(cli, instance["name"], listener.getsockname()[1], gate.new_password())
            with gate.await_viewer() as viewer:
                cli.api.get(path)  # finds an API that answers, and renews the token
                with open_websocket(cli, f"{path}/screen") as websocket:
                    closed = _carry(viewer, websocket)
            if closed is None:
                return
            note(f"the screen was interrupted: {_interruption(closed)}")


def _invite(cli: CliContext, name: str, port: int, password: str) -> None:
    if cli.output.is_json:
        cli.output.json({"address": ADDRESS, "port": port, "password": password})
    else:
        cli.output.lines(
            [
                f"The screen of {name} is at vnc://{ADDRESS}:{port} until the viewer closes, or Ctrl-C.",
                f"Open it: vncviewer {ADDRESS}::{port}",
                f"Password, valid once: {password}",
            ]
        )
    sys.stdout.flush()


def _interruption(closed: ConnectionClosed) -> str:
    """Return why a new connection is needed. Raise if that would not help."""
    frame = closed.rcvd
    if frame is None:
        return "the connection to the API was lost"
    if frame.code not in TRANSIENT_CLOSINGS:
        raise CliRefusal({"detail": f"the screen was closed: {frame.reason}"})
    return "the API is shutting down" if frame.code == CloseCode.SERVICE_RESTART else frame.reason


def _carry(viewer: socket.socket, websocket: ClientConnection) -> ConnectionClosed | None:
    """None: the viewer has left."""
    has_left = threading.Event()

    def send_input() -> None:
        with suppress(ConnectionClosed):  # the other direction reports it
            with suppress(OSError):
                while data := viewer.recv(READ_BYTES):
                    websocket.send(data)
                    time.sleep(GATHER_SECONDS)
            has_left.set()
            websocket.close()

    viewer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    try:
        greet_server(websocket.send, partial(_receive, websocket))
        threading.Thread(target=send_input, daemon=True).start()
        while True:
            viewer.sendall(_receive(websocket))
    except ConnectionClosed as closed:
        return None if has_left.is_set() else closed
    except OSError:
        return None
    finally:
        with suppress(OSError):
            viewer.shutdown(socket.SHUT_RDWR)  # closing alone would leave the other thread waiting


def _receive(websocket: ClientConnection) -> bytes:
    message = websocket.recv()
    return message if isinstance(message, bytes) else b""
