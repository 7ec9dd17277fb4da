"""Login, retries, failover and paging, against scripted hosts."""

import logging
import traceback
from concurrent.futures import ThreadPoolExecutor

import pytest

from fleet import __version__
from fleet.client import (
    ApiTooOld,
    Client,
    ClientError,
    InvalidArgument,
    OutOfCapacity,
    RateLimited,
    Unavailable,
    UnexpectedResponse,
    Unreachable,
)
from fleet.client.session import BUSY_RETRIES_MAX
from fleet.release import RELEASE
from tests.support.api.scripted_api import DROPPED, dead_host, scripted_api

BUSY = (503, {"code": "placement_busy"}, {"Retry-After": "1"})
OVERLOADED = (503, {"code": "overloaded"}, {"Retry-After": "2"})
NO_LEDGER = (503, {"code": "database_unavailable"}, {"Retry-After": "1"})
IN_PROGRESS = (409, {"code": "conflict"}, {"Retry-After": "1"})
BAD_GATEWAY = (502, "a proxy's error page", {})
BAD_TOKEN = (401, {"code": "unauthenticated"}, {})
CREATED = (201, {"uuid": "u"}, {})
REBOOT = "/instances/web/reboot"


@pytest.fixture
def other():
    with scripted_api() as api:
        yield api


@pytest.fixture
def two_hosts(api, other, slept):
    with Client(f"{api.url}, {other.url}/", key="key", sleep=slept.append) as client:
        yield client


@pytest.mark.parametrize("refusal", [BUSY, NO_LEDGER, IN_PROGRESS])
def test_create_is_repeated_with_its_key_after_the_given_delay(client, api, slept, refusal):
    api.answers = [refusal, refusal, CREATED]

    assert client.request("POST", "/instances", {}) == {"uuid": "u"}
    assert slept == [1.0, 1.0]
    assert len({seen.headers["Idempotency-Key"] for seen in api.seen}) == 1


def test_each_create_has_its_own_key(client, api):
    client.request("POST", "/instances", {})
    client.request("POST", "/instances", {})

    assert len({seen.headers["Idempotency-Key"] for seen in api.seen}) == 2


def test_login_and_download_are_retried_under_overload(client, api, slept):
    api.logins = [OVERLOADED]
    api.answers = [OVERLOADED, (200, "file", {})]
    received = bytearray()

    client.download("/file", received.extend)

    assert (received, slept) == (b'"file"', [2.0, 2.0])


def test_download_that_breaks_off_is_not_begun_again(two_hosts, api, other):
    api.answers = [(200, "file", {"Content-Length": "100", "Connection": "close"})]

    with pytest.raises(Unreachable, match="closed early"):
        two_hosts.download("/file", bytearray().extend)

    assert (len(api.seen), other.seen) == (1, [])


def test_busy_retries_are_bounded(client, api):
    api.answers = [BUSY] * (BUSY_RETRIES_MAX + 5)

    answer = client.send("POST", "/instances", {})

    assert (answer.status, answer.repeats) == (503, BUSY_RETRIES_MAX)
    assert len(api.seen) == BUSY_RETRIES_MAX + 1


@pytest.mark.parametrize(("status", "body"), [(429, {"code": "rate_limited"}), (503, "a proxy's error page")])
@pytest.mark.parametrize(
    ("header", "waits"), [("45", [45]), ("3600", []), ("Thu, 01 Jan 2015 00:00:00 GMT", [0]), ("soon", [1])]
)
def test_retry_never_comes_before_retry_after(client, api, slept, *, status, body, header, waits):
    api.answers = [(status, body, {"Retry-After": header})]

    assert client.send("GET", "/nodes").status == (200 if waits else status)
    assert (slept, len(api.seen)) == (waits, 1 + len(waits))


def test_refusal_is_not_retried(client, api):
    api.answers = [(507, {"code": "out_of_capacity", "transient": True}, {"Retry-After": "15"})]

    with pytest.raises(OutOfCapacity):
        client.request("POST", "/instances", {})


def test_limited_login_is_not_retried(client, api):
    api.logins = [(429, {"code": "rate_limited"}, {"Retry-After": "1"})]

    with pytest.raises(RateLimited, match="login failed"):
        client.get("/nodes")


def test_without_retries_a_host_gets_one_try(api):
    api.answers = [OVERLOADED]

    with Client(api.url, key="key", retries=False) as client, pytest.raises(Unavailable):
        client.get("/nodes")


@pytest.mark.parametrize("refusal", [BAD_TOKEN, (429, {"budget": "tokens"}, {})])
def test_expired_token_is_renewed_once(client, api, refusal):
    api.answers = [refusal, refusal]

    assert client.send("GET", "/nodes").status == refusal[0]
    assert [seen.headers["Authorization"] for seen in api.seen] == ["Bearer token-1", "Bearer token-2"]


def login_at(release):
    return (200, {"token": "token-0", "release": release}, {})


@pytest.mark.parametrize("release", [RELEASE, "0.100.0+r0001", "10.0.0+r0100"])
def test_api_of_the_same_or_a_newer_release_gets_no_further_request(client, api, release):
    api.logins = [login_at(release)]

    client.request("POST", REBOOT)

    assert [seen.path for seen in api.seen] == [REBOOT]


@pytest.mark.parametrize("release", [f"{__version__}+r0001", "0.5.9+r9999"])
def test_older_api_gets_only_the_login(client, api, release):
    api.logins = [login_at(release)]

    with pytest.raises(ApiTooOld) as raised:
        client.request("POST", REBOOT)

    assert release in raised.value.message
    assert RELEASE in raised.value.message
    assert api.seen == []


@pytest.mark.parametrize(
    "health", [[(404, "<html>", {})], [(200, {"version": "0.1"}, {})], [(200, {"status": "ok"}, {})], 2 * [DROPPED]]
)
def test_other_server_with_a_login_is_not_called_an_old_api(client, api, health):
    api.logins = [(200, {"token": "token-0"}, {})]
    api.answers = list(health)

    with pytest.raises(UnexpectedResponse, match="names no release"):
        client.request("POST", REBOOT)

    assert {seen.path for seen in api.seen} == {"/healthz"}


def test_host_that_missed_the_upgrade_is_skipped(two_hosts, api, other):
    api.logins = [(200, {"token": "token-0"}, {})]

    two_hosts.request("POST", REBOOT)

    assert (api.seen, [seen.path for seen in other.seen]) == ([], [REBOOT])


def test_threads_share_one_login(client, api):
    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(client.get_all, 40 * ["/nodes"])) == 40 * [[]]
        assert set(threads.map(lambda _: client.token(refused="token-1"), range(8))) == {"token-2"}

    assert api.tokens == ["token-1", "token-2"]


def test_dead_host_is_skipped_for_any_request_and_then_avoided(api, slept):
    with dead_host() as dead, Client([dead, api.url], key="key", sleep=slept.append) as client:
        client._token = "cached"
        client.request("POST", REBOOT)

        assert (client.url, len(api.seen), slept) == (api.url, 1, [])


@pytest.mark.parametrize("failure", [[DROPPED, DROPPED], [BAD_GATEWAY], [NO_LEDGER]])
def test_create_goes_to_the_next_host_with_the_same_key(two_hosts, api, other, failure):
    api.answers = list(failure)
    other.answers = [CREATED]

    assert two_hosts.request("POST", "/instances", {}) == {"uuid": "u"}
    assert other.seen[0].headers["Idempotency-Key"] == api.seen[0].headers["Idempotency-Key"]
    assert two_hosts.url == other.url


@pytest.mark.parametrize(
    ("failure", "error"), [(DROPPED, Unreachable), (BAD_GATEWAY, UnexpectedResponse), (NO_LEDGER, Unavailable)]
)
@pytest.mark.parametrize("key", [None, "ignored-by-this-route"])
def test_request_that_could_apply_twice_is_sent_once(two_hosts, api, other, failure, error, key):
    api.answers = [failure]

    with pytest.raises(error):
        two_hosts.request("POST", REBOOT, idempotency_key=key)

    assert (len(api.seen), other.seen) == (1, [])


@pytest.mark.parametrize("status", [502, 503, 504])
def test_create_behind_one_proxy_is_repeated_with_the_same_key(client, api, slept, status):
    api.answers = [*2 * [(status, "a proxy's error page", {})], CREATED]

    assert client.request("POST", "/instances", {}) == {"uuid": "u"}
    assert len({seen.headers["Idempotency-Key"] for seen in api.seen}) == 1
    assert slept == [0.1, 0.2]


@pytest.mark.parametrize(
    ("path", "retries", "tries"), [("/instances", True, 3), ("/instances", False, 1), (REBOOT, True, 1)]
)
def test_proxy_that_keeps_failing_is_reported(api, slept, path, retries, tries):
    api.answers = 9 * [BAD_GATEWAY]

    with (
        Client(api.url, key="key", retries=retries, sleep=slept.append) as client,
        pytest.raises(UnexpectedResponse, match="502"),
    ):
        client.request("POST", path, {})

    assert len(api.seen) == tries


@pytest.mark.parametrize("status", [502, 503])
def test_proxy_gets_the_pause_that_it_asks_for(client, api, slept, status):
    api.answers = [(status, "a proxy's error page", {"Retry-After": "7"}), CREATED]

    assert client.request("POST", "/instances", {}) == {"uuid": "u"}
    assert slept == [7]


def test_lost_answer_says_that_the_request_may_have_taken_effect(client, api):
    api.answers = [DROPPED]

    with pytest.raises(Unreachable, match=r"POST /instances\).*\n.*may have taken effect") as raised:
        client.send("POST", "/instances", {})

    assert raised.value.was_sent


def test_error_names_every_host(slept):
    with dead_host() as first, dead_host() as second, pytest.raises(Unreachable) as raised:
        Client([first, second], key="key", sleep=slept.append).get("/nodes")

    assert raised.value.message == "; ".join(
        f"{url} does not answer (POST /auth): Connection refused" for url in (first, second)
    )
    assert raised.value.hints == ["is the service running, and is its URL (FLEET_URL) right?"]
    assert not raised.value.was_sent


def test_pages_are_read_when_needed_and_may_be_empty(client, api):
    pages = [([1, 2], "a b"), ([], "c"), ([3], "d")]
    api.answers = [(200, {"items": items, "next_cursor": cursor}, {}) for items, cursor in pages]

    items = client.iterate("/nodes?state=x", limit=3, node=None)

    assert (next(items), len(api.seen)) == (1, 1)
    assert list(items) == [2, 3]
    assert [seen.path.partition("&")[2] for seen in api.seen] == ["limit=3", "limit=1&cursor=a+b", "limit=1&cursor=c"]


@pytest.mark.parametrize("url", ["127.0.0.1:13000", "ftp://host", "http://", "", "http://a:port", "http://a,b", []])
def test_invalid_address_is_refused(url):
    with pytest.raises(InvalidArgument, match="is not a http"):
        Client(url, key="key")


def test_proxy_variables_and_redirects_are_ignored(api, other, monkeypatch):
    for name in ("http_proxy", "HTTP_PROXY", "ALL_PROXY"):
        monkeypatch.setenv(name, other.url)
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    api.answers = [(307, None, {"Location": f"{other.url}/nodes"})]

    with Client(api.url, key="key") as client, pytest.raises(UnexpectedResponse, match="redirects to"):
        client.get("/nodes")

    assert other.seen == []


@pytest.mark.parametrize(
    ("logins", "answers"),
    [
        ([(400, "you sent hush-key", {})], []),
        ([(200, {"token": "hush\ntoken"}, {})], []),
        ([BAD_TOKEN], []),
        ([(200, {"token": "hush-token", "release": RELEASE}, {})], 4 * [DROPPED]),
        ([(200, {"token": "hush-token"}, {})], []),
    ],
)
def test_secrets_appear_in_no_repr_log_or_traceback(api, caplog, slept, logins, answers):
    caplog.set_level(logging.DEBUG)
    api.logins = list(logins)
    api.answers = list(answers)
    url = api.url.replace("//", "//user:hush-password@")

    with Client(url, key="hush-key", sleep=slept.append) as client, pytest.raises(ClientError) as raised:
        client.get("/nodes")

    shown = [repr(client), repr(raised.value), repr(vars(raised.value)), *traceback.format_exception(raised.value)]
    assert "/auth" in caplog.text
    assert "hush" not in "".join([*shown, caplog.text])


@pytest.mark.parametrize(
    ("given", "urls"),
    [(None, ["http://a", "http://b"]), ("http://a", ["http://a", "http://b"]), ("http://c", ["http://c"])],
)
def test_failover_urls_apply_only_to_their_first_host(given, urls):
    environ = {"FLEET_URL": "http://a", "FLEET_FAILOVER_URLS": "http://a,http://b"}

    assert Client.from_env(url=given, key="key", environ=environ).urls == urls
