"""npm's `oidc-provider` on loopback. It requires PKCE, rotates refresh tokens, and has claims only in UserInfo."""

import json
import re
import select
import subprocess
from collections.abc import Mapping
from typing import Any, Self
from urllib.parse import parse_qsl, urljoin, urlsplit

import requests

from fleet.model.access.provider import Provider
from tests.provision import Missing, cannot_run
from tests.support.programs import npm_tools

CLIENT_ID = "fleet"
CLIENT_SECRET = "the secret of the tests' client"
ANSWER_SECONDS_MAX = 60
REDIRECTS_MAX = 8


class OidcProvider:
    """`url` is where browsers reach fleet. `accounts` has the claims of each subject."""

    def __init__(self, url: str, accounts: Mapping[str, Mapping[str, Any]]) -> None:
        folder = npm_tools.install("oidc-provider", "oidc-provider")
        if isinstance(folder, Missing):
            cannot_run(str(folder))
        self._accounts = dict(accounts)
        client = {"client_id": CLIENT_ID, "client_secret": CLIENT_SECRET, "redirect_uris": [f"{url}/sign-in/"]}
        command = ["node", str(folder / "server.mjs"), json.dumps({"client": client, "accounts": accounts})]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.issuer = self._await_line(r"http://\S+")
        self.settings = Provider(issuer=self.issuer, client_id=CLIENT_ID, client_secret=CLIENT_SECRET, url=url)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.stop()

    def stop(self) -> None:
        with self._process:
            self._process.kill()

    def set_account(self, subject: str, claims: Mapping[str, Any]) -> None:
        self._accounts[subject] = claims
        self._change(accounts=self._accounts)

    def disable(self, subject: str) -> None:
        del self._accounts[subject]
        self._change(accounts=self._accounts)

    def change_key(self) -> None:
        self._change(changesKey=True)

    def authorize(self, authorization_url: str, subject: str) -> dict[str, str]:
        """Fill in the login form as a browser would. Return the query with which it comes back to fleet."""
        url = authorization_url
        with requests.Session() as browser:
            for _ in range(REDIRECTS_MAX):
                if not url.startswith(f"{self.issuer}/"):
                    return dict(parse_qsl(urlsplit(url).query))
                form = {"login": subject} if "/interaction/" in url else None
                method = "POST" if form else "GET"
                answer = browser.request(method, url, data=form, allow_redirects=False, timeout=ANSWER_SECONDS_MAX)
                assert answer.is_redirect, answer.text
                url = urljoin(url, answer.headers["Location"])
        raise AssertionError("the provider does not send the browser back")

    def _change(self, **changes: Any) -> None:
        assert self._process.stdin
        self._process.stdin.write(json.dumps(changes).encode() + b"\n")
        self._await_line("done")

    def _await_line(self, pattern: str) -> str:
        """The library prints notices there too."""
        output = self._process.stdout
        assert output
        while select.select([output], [], [], ANSWER_SECONDS_MAX)[0] and (line := output.readline().decode()):
            if re.fullmatch(pattern, line.strip()):
                return line.strip()
        self.stop()
        raise AssertionError(f"the provider has not printed {pattern}")
