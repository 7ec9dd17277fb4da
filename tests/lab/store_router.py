"""A reverse proxy that takes the API's address on c1. It runs there with the system's Python.

Requests that concern snapshots go to h1 and h2 in turns, so each step meets what the other NFS client has just changed.
All others go to c1's own API, which needs no emulator. The standard output lists the former.
"""

import itertools
import ssl
import sys
from collections import defaultdict
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PUBLIC_PORT = 13000
INNER_PORT = 13001
OWN_HEADERS = {"connection", "content-length", "transfer-encoding"}


class Router(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, store_hosts: list[str]) -> None:
        super().__init__(("", PUBLIC_PORT), Forwarding)
        self.turns = defaultdict(lambda: itertools.cycle(store_hosts))
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain("/etc/sf/tls/cert.pem", "/etc/sf/tls/key.pem")

    def finish_request(self, request, client_address) -> None:
        """The handshake belongs in the connection's thread, because an emulated client is slow."""
        with self.tls.wrap_socket(request, server_side=True) as secured:
            super().finish_request(secured, client_address)


class Forwarding(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Router

    def forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path = self.path.partition("?")[0]
        uses_store = "snapshot" in path
        # A user's polling must not take the turns of a node, or of the requests that change something.
        sender = "node" if path.startswith("/nodes/") else self.command
        host = next(self.server.turns[sender]) if uses_store else "127.0.0.1"
        with closing(HTTPConnection(host, INNER_PORT)) as connection:
            connection.request(self.command, self.path, body, dict(self.headers))
            answer = connection.getresponse()
            content = answer.read()
        if uses_store:
            sys.stdout.write(f"{host} {answer.status} {path}\n")
            sys.stdout.flush()
        self.send_response_only(answer.status)
        for name, value in answer.getheaders():
            if name.lower() not in OWN_HEADERS:
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = forward  # noqa: N815 - http.server looks for these names


if __name__ == "__main__":
    Router(sys.argv[1:]).serve_forever()
