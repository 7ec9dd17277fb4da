"""An identity provider in a thread, whose answers a test may forge. `programs/oidc_provider.py` has a real one."""

import json
import secrets
import ssl
import threading
import time
from collections.abc import Callable
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self
from urllib.parse import parse_qsl, urlsplit

from joserfc import jwt
from joserfc.jwk import RSAKey

from fleet.model.access.provider import Provider

CLIENT_ID = "fleet"
HANG_SECONDS_MAX = 60
Claims = dict[str, Any]


@cache
def rsa_key(name: str) -> RSAKey:
    return RSAKey.generate_key(2048, {"kid": name})


class MockProvider:
    """`accounts` has the claims that the ID tokens of each subject get; None removes a claim. Refresh tokens rotate."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), _handler(self))
        if tls is not None:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        self.issuer = f"{'https' if tls else 'http'}://127.0.0.1:{self._server.server_port}"
        self.key = rsa_key("first")
        self.sign: Callable[[Claims], str] = lambda claims: jwt.encode(
            {"alg": "RS256", "kid": self.key.kid}, claims, self.key
        )
        self.accounts: dict[str, Claims] = {}
        self.user_info: Claims = {}
        self.gives_refresh_tokens = True
        self.token_error: str | None = None
        self.status_of: dict[str, int] = {}  # by path, for a failure
        self.answering = threading.Event()
        self.answering.set()
        self.paths: list[str] = []  # of all requests
        self.refresh_tokens: dict[str, str] = {}  # the subjects of the valid ones
        self._codes: dict[str, Claims] = {}
        self.metadata: Claims = {
            "issuer": self.issuer,
            "authorization_endpoint": f"{self.issuer}/authorize",
            "token_endpoint": f"{self.issuer}/token",
            "userinfo_endpoint": f"{self.issuer}/userinfo",
            "jwks_uri": f"{self.issuer}/keys",
            "id_token_signing_alg_values_supported": ["RS256", "HS256", "none"],
            "scopes_supported": ["openid", "email", "offline_access", "phone"],
        }

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_error: object) -> None:
        self.stop()

    def stop(self) -> None:
        self.answering.set()
        self._server.shutdown()
        self._server.server_close()

    def settings(self, url: str = "https://fleet.example.org") -> Provider:
        return Provider(issuer=self.issuer, client_id=CLIENT_ID, client_secret="a secret", url=url)

    def authorize(self, authorization_url: str, subject: str) -> dict[str, str]:
        """Return the query with which the browser comes back to fleet."""
        request = dict(parse_qsl(urlsplit(authorization_url).query))
        code = secrets.token_hex()
        self.accounts.setdefault(subject, {})
        self._codes[code] = {"sub": subject, "nonce": request["nonce"]}
        return {"code": code, "state": request["state"]}

    def answer(self, path: str, form: dict[str, str], bearer: str) -> tuple[int, Any]:
        self.paths.append(path)
        self.answering.wait(HANG_SECONDS_MAX)
        if path in self.status_of:
            return self.status_of[path], "failure"
        if path == "/token":
            return (400, {"error": self.token_error}) if self.token_error else self._tokens(form)
        answers = {
            "/.well-known/openid-configuration": self.metadata,
            "/keys": {"keys": [self.key.as_dict(private=False)]},
            "/userinfo": {"sub": bearer, **self.user_info},
        }
        return (200, answers[path]) if path in answers else (404, {})

    def _tokens(self, form: dict[str, str]) -> tuple[int, Claims]:
        if form["grant_type"] == "refresh_token":
            granted: Claims = {"sub": self.refresh_tokens.pop(form["refresh_token"], None)}
        else:
            granted = self._codes.pop(form["code"], {"sub": None})
        subject = granted["sub"]
        if subject not in self.accounts:
            return 400, {"error": "invalid_grant"}
        now = int(time.time())
        claims = {"iss": self.issuer, "aud": CLIENT_ID, "iat": now, "exp": now + 300} | granted | self.accounts[subject]
        id_token = self.sign({name: value for name, value in claims.items() if value is not None})
        tokens = {"access_token": subject, "token_type": "Bearer", "expires_in": 30, "id_token": id_token}
        if self.gives_refresh_tokens:
            tokens["refresh_token"] = refresh_token = secrets.token_hex()
            self.refresh_tokens[refresh_token] = subject
        return 200, tokens


def _handler(provider: MockProvider) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            form = dict(parse_qsl(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()))
            bearer = self.headers.get("Authorization", "").removeprefix("Bearer ")
            status, document = provider.answer(self.path, form, bearer)
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(document).encode())

        do_POST = do_GET  # noqa: N815 - the base class dictates it

        def log_message(self, *_arguments: Any) -> None:
            pass

    return Handler
