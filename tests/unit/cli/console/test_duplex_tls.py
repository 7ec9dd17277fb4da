"""One thread reads while another writes, against a TLS 1.3 server that echoes."""

import random
import socket
import socketserver
import ssl
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from fleet.cli.console.duplex_tls import DuplexTlsSocket
from tests.support.api.tls_api import CERTIFICATE
from tests.support.scale.sizes import sized

SECONDS_MAX = 60


@pytest.fixture(scope="module")
def connect(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tls")
    subprocess.run(CERTIFICATE.split(), cwd=folder, check=True, capture_output=True)
    server_tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_tls.load_cert_chain(folder / "cert.pem", folder / "key.pem")
    server_tls.num_tickets = 20  # each is a chance to overlap with the client's first write
    client_tls = ssl.create_default_context(cafile=folder / "cert.pem")
    client_tls.sslsocket_class = DuplexTlsSocket

    class Echo(socketserver.BaseRequestHandler):
        def handle(self):
            with suppress(OSError), server_tls.wrap_socket(self.request, server_side=True) as peer:
                peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while piece := peer.recv(2**16):
                    peer.sendall(piece)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Echo) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()

        def connected():
            plain = socket.create_connection(server.server_address, timeout=SECONDS_MAX)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return client_tls.wrap_socket(plain, server_hostname="127.0.0.1")

        yield connected
        server.shutdown()


def echoed(connection, content):
    def receive():
        received = bytearray()
        while len(received) < len(content):
            piece = connection.recv(2**16)
            assert piece, "the connection has ended"
            received += piece
        return received

    with ThreadPoolExecutor(1) as threads:
        answer = threads.submit(receive)
        connection.sendall(content)
        return answer.result()


def test_first_write_arrives_while_session_tickets_are_read(connect):
    for _ in range(sized(50, soak=3000)):
        with connect() as connection:
            assert echoed(connection, b"hello") == b"hello"


def test_write_beyond_all_buffers_does_not_hold_up_the_reader(connect):
    content = random.Random(1).randbytes(32 * 2**20)

    with connect() as connection:
        assert echoed(connection, content) == content


def test_timeout_still_applies(connect):
    with connect() as connection:
        connection.settimeout(0.01)
        with pytest.raises(TimeoutError):
            connection.recv(1)
        assert connection.gettimeout() == 0.01


def test_close_ends_the_wait_of_a_reader(connect):
    with ThreadPoolExecutor(1) as threads:
        with connect() as connection:
            assert echoed(connection, b"hello") == b"hello"
            reading = threads.submit(connection.recv, 1)

        assert not isinstance(reading.exception(), TimeoutError)
