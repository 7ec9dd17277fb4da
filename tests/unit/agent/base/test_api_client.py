"""The HTTP client of a node, against stub servers."""

import hashlib
import ssl
import subprocess
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest
from urllib3.connection import HTTPConnection

from fleet.agent.base.api_client import NodeApiClient, check_access
from fleet.config import ConfigError, Settings, load_settings
from fleet.hypervisor.images.cache import ImageCache
from fleet.model.errors import ApiUnavailable, OperationLeaseLost
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.services.base.calls import ping
from tests.support.api.scripted_api import scripted_api

OK = (200, b"null")
DROP = None


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.peers.append(self.client_address)
        if (answer := self.server.answers.pop(0)) is DROP:
            self.close_connection = True
        else:
            self.wfile.write(b"HTTP/1.1 %d -\r\nContent-Length: %d\r\n\r\n%s" % (answer[0], len(answer[1]), answer[1]))

    def do_GET(self) -> None:
        self.do_POST()


@pytest.fixture
def serve():
    def start(answers: list, tls: ssl.SSLContext | None = None) -> ThreadingHTTPServer:
        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.answers, server.peers = answers, []
        server.url = f"http{'s' if tls else ''}://127.0.0.1:{server.server_port}"
        Thread(target=server.serve_forever, args=(0.01,)).start()
        stack.callback(server.shutdown)
        return server

    with ExitStack() as stack:
        yield start


def settings_of(folder: Path, url: str, token: str = "hush", **more: str) -> Settings:
    (folder / "token").write_text(token)
    values = {"NODE_NAME": "n1", "API_URL": url, "NODE_TOKEN_FILE": str(folder / "token"), **more}
    return load_settings(folder / "config", {f"FLEET_{key}": value for key, value in values.items()})


def test_connection_is_kept_until_server_closes_it(serve, tmp_path: Path) -> None:
    server = serve([OK, OK, DROP, OK])
    with closing(NodeApiClient(settings_of(tmp_path, server.url))) as client:
        for _ in range(3):
            client.call(ping)
    assert len(set(server.peers)) == 2


def test_client_waits_longer_for_a_connection_until_a_call_succeeds(serve, tmp_path: Path, monkeypatch) -> None:
    server = serve([OK, OK])
    connect = HTTPConnection.connect
    timeouts = []

    def connect_at_fifth_try(connection: HTTPConnection) -> None:
        timeouts.append(connection.timeout)
        if len(timeouts) < 5:
            raise TimeoutError
        connect(connection)

    monkeypatch.setattr(HTTPConnection, "connect", connect_at_fifth_try)
    with closing(NodeApiClient(settings_of(tmp_path, server.url))) as client:
        for _ in range(4):
            with pytest.raises(ApiUnavailable):
                client.call(ping)
        client.call(ping)
        client.close()
        client.call(ping)
    assert timeouts == [2, 4, 8, 8, 8, 2]


@pytest.mark.parametrize("failure", [DROP, (502, b"<html>"), (404, b"{}"), (200, b"[")])
def test_client_stays_with_the_host_that_answers(serve, tmp_path: Path, failure) -> None:
    answers = [failure, OK, (409, b'{"code": "lease_lost", "detail": ""}')]
    servers = serve(answers), serve(answers)
    with closing(NodeApiClient(settings_of(tmp_path, ",".join(server.url for server in servers)))) as client:
        client.call(ping)
        with pytest.raises(OperationLeaseLost):
            client.call(ping)
    assert sorted(len(server.peers) for server in servers) == [1, 2]


def test_calls_and_downloads_verify_the_certificate(serve, tmp_path: Path) -> None:
    command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=api -keyout key -out cert -addext"
    subprocess.run([*command.split(), "subjectAltName=IP:127.0.0.1"], cwd=tmp_path, check=True, capture_output=True)
    tls, ca_file, disk = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), str(tmp_path / "cert"), b"\x55\xaa" * 2**19
    tls.load_cert_chain(ca_file, tmp_path / "key")
    url = serve([OK, (200, disk)], tls).url
    with pytest.raises(ApiUnavailable, match="certificate verify failed"):
        NodeApiClient(settings_of(tmp_path, url)).call(ping)
    with closing(NodeApiClient(settings_of(tmp_path, url, API_CA_FILE=ca_file))) as client:
        client.call(ping)
    urls = [serve([DROP]).url, serve([(404, b"")]).url, url]
    file = ImageFile(hashlib.sha256(disk).hexdigest(), len(disk))
    image = Image(id="1", name="i", format=ImageFormat.RAW, arch="amd64", min_disk_gb=1, file=file)
    with ImageCache(tmp_path / "cache", urls, lambda: "hush", 0, ca_file).holding(image) as files:
        assert files.disk.read_bytes() == disk


def test_transfer_streams_both_ways_and_changes_the_host_after_a_failure(tmp_path: Path) -> None:
    cut_short = (200, "disk", {"Content-Length": "100", "Connection": "close"})
    answers = [cut_short, (200, "disk", {}), (200, None, {}), (409, {"code": "lease_lost", "detail": ""}, {})]
    with scripted_api() as one, scripted_api() as two:
        one.answers = two.answers = answers
        client = NodeApiClient(settings_of(tmp_path, f"{one.url},{two.url}"))

        with pytest.raises(ApiUnavailable, match="closed early"), client.transfer("GET", "file") as pieces:
            list(pieces)
        with client.transfer("GET", "file") as pieces:
            assert b"".join(pieces) == b'"disk"'
        with client.transfer("PUT", "file", iter([b"di", b"sk"]), 4):
            pass
        with pytest.raises(OperationLeaseLost), client.transfer("GET", "file"):
            pass

    failed, working = sorted([one.seen, two.seen], key=len)
    assert (len(failed), working[1].path, working[1].body) == (1, "/nodes/n1/file", b"disk")


def test_malformed_token_is_not_quoted(serve, tmp_path: Path) -> None:
    with pytest.raises(ApiUnavailable, match="must have one line") as raised:
        NodeApiClient(settings_of(tmp_path, serve([]).url, "hush\nhush")).call(ping)
    assert "hush" not in raised.value.detail


@pytest.mark.parametrize(
    ("key", "value"),
    [
        *(("API_URL", url) for url in ("", "c1:13000", "https://c1:x", "https://c1 https://c2", "https://u:p@c1")),
        ("NODE_TOKEN_FILE", ""),
        ("API_CA_FILE", "/nowhere"),
    ],
)
def test_invalid_setting_is_named(tmp_path: Path, key: str, value: str) -> None:
    with pytest.raises(ConfigError, match=key):
        check_access(settings_of(tmp_path, "https://c1", **{key: value}))


def test_real_node_with_only_the_database_is_told_the_steps(tmp_path: Path) -> None:
    only_database = {"NODE_TOKEN_FILE": "", "DATABASE_URL": f"sqlite:///{tmp_path}/ledger.db"}
    with pytest.raises(ConfigError, match=r"DATABASE_URL.*`fleet node token n1 --bare`.*NODE_TOKEN_FILE"):
        check_access(settings_of(tmp_path, "https://c1", **only_database))

    check_access(settings_of(tmp_path, "", **only_database, NODE_BACKEND="simulated"))
    check_access(settings_of(tmp_path, "https://c1", DATABASE_URL=only_database["DATABASE_URL"]))
