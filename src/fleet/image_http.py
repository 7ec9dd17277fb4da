"""The HTTP requests that move image files, to the API and to the servers of their publishers."""

import os
import ssl
from collections.abc import Sequence
from concurrent.futures import as_completed
from contextlib import suppress
from functools import partial
from http.client import HTTPException, HTTPMessage, HTTPResponse
from typing import IO, Final
from urllib.error import HTTPError, URLError
from urllib.parse import urlsplit
from urllib.request import HTTPRedirectHandler, HTTPSHandler, ProxyHandler, Request, build_opener

from fleet.time_limit import in_thread

SILENCE_SECONDS_MAX: Final = 30
PROBE_SECONDS: Final = 5


def open_url(
    url: str, offset: int = 0, *, token: str = "", ca_file: str = "", knows_digest: bool = False
) -> HTTPResponse:
    """Request a file from `offset` on; the server may ignore that.

    Mirror services redirect from https to http. That is followed only if the caller will verify what it gets.
    """
    request = _request("GET", url)
    if offset:
        request.add_header("Range", f"bytes={offset}-")
    return _send(request, token, ca_file, may_leave_tls=knows_digest)


def head_url(url: str, *, token: str, ca_file: str) -> None:
    _send(_request("HEAD", url), token, ca_file).close()


def post_url(url: str, *, token: str, ca_file: str) -> None:
    _send(_request("POST", url), token, ca_file).close()


def holder_first(urls: Sequence[str], *, token: str, ca_file: str) -> list[str]:
    """Ask all control hosts for a file at once. In turn, one without power would cost a whole time-out."""

    def has_file(url: str) -> bool:
        try:
            head_url(url, token=token, ca_file=ca_file)
        except HTTPError as error:
            error.close()
            return False
        except (OSError, HTTPException):
            return False
        return True

    if len(urls) > 1:
        probes = {in_thread("image-probe", partial(has_file, url)): url for url in urls}
        with suppress(TimeoutError):
            for probe in as_completed(probes, PROBE_SECONDS):
                if probe.result():
                    holder = probes[probe]
                    return [holder, *(url for url in urls if url != holder)]
    return list(urls)


def put_file(url: str, file: IO[bytes], *, token: str, ca_file: str) -> None:
    request = _request("PUT", url)
    request.data = file
    request.add_header("Content-Type", "application/octet-stream")
    request.add_header("Content-Length", str(os.fstat(file.fileno()).st_size))
    _send(request, token, ca_file).close()


def _request(method: str, url: str) -> Request:
    if not url.startswith(("http://", "https://")):
        raise URLError(f"{url} is neither http nor https")
    headers = {"User-Agent": "fleet", "Accept-Encoding": "identity"}
    return Request(url, headers=headers, method=method)  # noqa: S310  # see above


def _send(request: Request, token: str, ca_file: str, *, may_leave_tls: bool = False) -> HTTPResponse:
    """Requests with a token bypass proxies."""
    if token:
        request.add_unredirected_header("Authorization", f"Bearer {token}")  # a redirect must not leak it
    tls = HTTPSHandler(context=ssl.create_default_context(cafile=ca_file) if ca_file else None)
    opener = build_opener(tls, ProxyHandler({} if token else None), _Redirects(may_leave_tls=may_leave_tls))
    answer: HTTPResponse = opener.open(request, timeout=SILENCE_SECONDS_MAX)
    return answer


class _Redirects(HTTPRedirectHandler):
    def __init__(self, *, may_leave_tls: bool) -> None:
        self._may_leave_tls = may_leave_tls

    def redirect_request(
        self, req: Request, fp: IO[bytes], code: int, msg: str, headers: HTTPMessage, newurl: str
    ) -> Request | None:
        fp.close()  # urllib would read the whole body into memory
        scheme = urlsplit(newurl).scheme
        if scheme not in {"http", "https"}:
            raise HTTPError(req.full_url, code, f"with a redirect to {scheme}:, which is not followed", headers, None)
        if req.type == "https" and scheme == "http" and not self._may_leave_tls:
            problem = "with a redirect from https to http, which is followed only if the SHA-256 is given"
            raise HTTPError(req.full_url, code, problem, headers, None)
        return super().redirect_request(req, fp, code, msg, headers, newurl)
