"""Which redirects a download follows."""

from __future__ import annotations

import io
from http.client import HTTPMessage
from urllib.error import HTTPError
from urllib.request import Request

import pytest

from fleet.image_http import _Redirects, open_url
from tests.hypervisor.image_files import serving


def test_redirect_keeps_the_range_drops_the_token_and_leaves_its_body_unread() -> None:
    with serving({"disk": b"0123456789"}) as web:
        web.redirects = {"latest": f"{web.url}/disk"}
        with open_url(f"{web.url}/latest", 4, token="secret") as answer:
            assert answer.read() == b"456789"
    assert web.requests == [("/latest", "bytes=4-", "Bearer secret"), ("/disk", "bytes=4-", "")]


def test_redirect_to_ftp_is_refused() -> None:
    with serving({}) as web:
        web.redirects = {"latest": web.url.replace("http", "ftp")}
        with pytest.raises(HTTPError, match="redirect to ftp:") as refused:
            open_url(f"{web.url}/latest", knows_digest=True)
    refused.value.close()


def test_redirect_leaves_tls_only_if_the_file_will_be_verified() -> None:
    def follow(*, may_leave_tls: bool) -> Request | None:
        return _Redirects(may_leave_tls=may_leave_tls).redirect_request(
            Request("https://example.org/a"), io.BytesIO(), 302, "Found", HTTPMessage(), "http://example.org/a"
        )

    assert follow(may_leave_tls=True) is not None
    with pytest.raises(HTTPError, match="from https to http") as refused:
        follow(may_leave_tls=False)
    refused.value.close()
