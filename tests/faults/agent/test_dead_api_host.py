"""An API host that loses its power closes no connection. Each case runs in a network namespace of its own."""

import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from fleet.client import transport
from fleet.client.transport import Host, NoAnswer

pytestmark = pytest.mark.system
ANSWER_SECONDS = 60


@pytest.mark.parametrize("case", ["dead", "dying", "slow"])
def test_only_a_dead_host_is_given_up_early(case):
    program = f"from tests.faults.agent.test_dead_api_host import play; play({case!r})"
    command = ["unshare", "--user", "--map-root-user", "--net", sys.executable, "-c", program]
    subprocess.run(command, cwd=Path(__file__).parents[3], check=True, timeout=2 * ANSWER_SECONDS)


def set_link(state):
    subprocess.run(["ip", "link", "set", "lo", state], check=True)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if self.path != "/":
            threading.Event().wait(2 * transport.DEAD_HOST_SECONDS)
        if self.path == "/dying":
            set_link("down")
        self.send_response_only(204)
        self.end_headers()


def play(case):
    transport.DEAD_HOST_SECONDS = 2
    set_link("up")
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    host = Host(f"http://127.0.0.1:{server.server_port}", None, connect_seconds=2, has_peers=True)

    def get(path):
        return host.request("GET", path, None, {}, answer_seconds=ANSWER_SECONDS, repeatable=True).status

    assert get("/") == 204
    if case == "slow":
        assert get("/slow") == 204
        return
    if case == "dead":
        set_link("down")
    began = time.monotonic()
    with pytest.raises(NoAnswer):
        get(f"/{case}")
    assert time.monotonic() - began < ANSWER_SECONDS / 2
