"""All forms of `REDIS_URL`, and the server's eviction policy."""

from __future__ import annotations

from typing import Any

import fakeredis
import pytest
import redis
from redis.sentinel import SentinelConnectionPool

from fleet.model.errors import InvalidRequest, QueueUnavailable
from fleet.queue.connection import CONSUMER_SECONDS, PRODUCER_SECONDS, connect, eviction


def options_of(client: redis.Redis) -> dict[str, Any]:
    return dict(client.connection_pool.connection_kwargs)


def test_plain_url_names_host_port_and_database() -> None:
    options = options_of(connect("redis://user:pass@127.0.0.1:6380/3"))

    assert (options["host"], options["port"], options["db"]) == ("127.0.0.1", 6380, 3)
    assert (options["username"], options["password"]) == ("user", "pass")


def test_url_with_tls_uses_tls() -> None:
    client = connect("rediss://127.0.0.1:6380/0")

    assert isinstance(client.connection_pool.make_connection(), redis.SSLConnection)


def test_unix_socket_is_path() -> None:
    client = connect("unix:///run/redis/redis.sock?db=2")
    options = options_of(client)

    assert isinstance(client.connection_pool.make_connection(), redis.UnixDomainSocketConnection)
    assert (options["path"], options["db"]) == ("/run/redis/redis.sock", 2)


@pytest.mark.parametrize(
    ("url", "sentinels", "service", "database"),
    [
        ("redis+sentinel://10.0.0.1:26379,10.0.0.2:26380/main", [("10.0.0.1", 26379), ("10.0.0.2", 26380)], "main", 0),
        ("redis+sentinel://10.0.0.1/main/4", [("10.0.0.1", 26379)], "main", 4),
        ("redis+sentinel://[::1]:26379/main", [("::1", 26379)], "main", 0),
        ("redis+sentinel://[::1]/main", [("::1", 26379)], "main", 0),
    ],
)
def test_sentinels_name_service(url: str, sentinels: list[tuple[str, int]], service: str, database: int) -> None:
    pool = connect(url).connection_pool
    assert isinstance(pool, SentinelConnectionPool)
    found = [
        (one.connection_pool.connection_kwargs["host"], one.connection_pool.connection_kwargs["port"])
        for one in pool.sentinel_manager.sentinels
    ]

    assert (found, pool.service_name, pool.connection_kwargs["db"]) == (sentinels, service, database)


def test_sentinel_url_credentials_apply_to_redis_server() -> None:
    pool = connect("redis+sentinel://me:p%40ss@10.0.0.1/main?sentinel_password=other").connection_pool
    assert isinstance(pool, SentinelConnectionPool)

    assert (pool.connection_kwargs["username"], pool.connection_kwargs["password"]) == ("me", "p@ss")
    sentinel = pool.sentinel_manager.sentinels[0]
    assert sentinel.connection_pool.connection_kwargs["password"] == "other"


@pytest.mark.parametrize(
    "url",
    ["redis+sentinel://10.0.0.1:26379", "redis+sentinel://10.0.0.1:x/main", "redis+sentinel://10.0.0.1/main/x"],
)
def test_incomplete_sentinel_url_is_refused(url: str) -> None:
    with pytest.raises(InvalidRequest, match="REDIS_URL"):
        connect(url)


def test_every_wait_has_timeout_and_consumer_may_block() -> None:
    producer, consumer = connect("redis://127.0.0.1/0"), connect("redis://127.0.0.1/0", blocking=True)

    assert options_of(producer)["socket_timeout"] == PRODUCER_SECONDS
    assert options_of(consumer)["socket_timeout"] == CONSUMER_SECONDS
    assert options_of(consumer)["retry"].get_retries() == 0


class Server(fakeredis.FakeStrictRedis):
    """A fake server with scripted replies."""

    config: Any
    memory: Any

    def config_get(self, *args: Any, **kwargs: Any) -> Any:
        if isinstance(self.config, Exception):
            raise self.config
        return self.config

    def info(self, *args: Any, **kwargs: Any) -> Any:
        return self.memory


def server(config: Any, memory: Any = None) -> Server:
    made = Server()
    made.config, made.memory = config, memory or {}
    return made


@pytest.mark.parametrize(
    ("config", "memory", "policy"),
    [
        ({"maxmemory-policy": "noeviction", "maxmemory": "0"}, None, "noeviction"),
        ({"maxmemory-policy": "allkeys-lru", "maxmemory": "100"}, None, "allkeys-lru"),
        ({b"maxmemory-policy": b"volatile-ttl"}, None, "volatile-ttl"),
        (redis.ResponseError("unknown command"), {"maxmemory_policy": "allkeys-lfu"}, "allkeys-lfu"),
        (redis.ResponseError("unknown command"), {}, None),
    ],
)
def test_eviction_policy_is_read_from_any_reply_form(config: Any, memory: Any, policy: str | None) -> None:
    found = eviction(server(config, memory))

    assert found[0] == policy


def test_unreachable_server_gives_readable_error() -> None:
    with pytest.raises(QueueUnavailable, match="accepted work is kept"):
        eviction(server(redis.ConnectionError("refused")))


def test_invalid_option_is_refused_and_not_echoed() -> None:
    with pytest.raises(InvalidRequest, match="REDIS_URL has an option") as refused:
        connect("redis://127.0.0.1:6379?socket_timeout=hush")

    assert "hush" not in refused.value.detail


def test_hasty_connection_has_short_timeout_and_no_retry() -> None:
    options = options_of(connect("redis://127.0.0.1:6380", hasty_seconds=0.25))

    assert (options["socket_connect_timeout"], options["socket_timeout"]) == (0.25, 0.25)
    assert options["retry"].get_retries() == 0


@pytest.mark.parametrize(
    ("query", "server_tls", "sentinel_tls"),
    [("ssl=true", True, True), ("ssl=true&sentinel_ssl=false", True, False), ("ssl=false", False, False)],
)
def test_sentinel_url_keeps_tls(query: str, server_tls: bool, sentinel_tls: bool) -> None:
    pool = connect(f"redis+sentinel://127.0.0.1/main?{query}").connection_pool
    sentinel_pool = pool.sentinel_manager.sentinels[0].connection_pool

    assert isinstance(pool.make_connection(), redis.SSLConnection) is server_tls
    assert isinstance(sentinel_pool.make_connection(), redis.SSLConnection) is sentinel_tls


def test_sentinel_url_keeps_other_options() -> None:
    pool = connect("redis+sentinel://127.0.0.1/main?ssl=true&ssl_ca_certs=/ca.pem&socket_timeout=7").connection_pool
    connection = pool.make_connection()

    assert (connection.ca_certs, connection.socket_timeout) == ("/ca.pem", 7)
    assert options_of(pool.sentinel_manager.sentinels[0])["ssl_ca_certs"] == "/ca.pem"


def test_plain_url_accepts_ssl_option() -> None:
    assert isinstance(connect("redis://127.0.0.1?ssl=true").connection_pool.make_connection(), redis.SSLConnection)


@pytest.mark.parametrize("url", ["redis://127.0.0.1/0", "redis+sentinel://127.0.0.1/main"])
@pytest.mark.parametrize("query", ["ssl=maybe", "tls=true", "ssl_ca_certs=/ca.pem"])
def test_option_without_effect_is_refused(url: str, query: str) -> None:
    with pytest.raises(InvalidRequest, match="REDIS_URL has an option"):
        connect(f"{url}?{query}")


@pytest.mark.parametrize(("hosts", "address"), [("127.0.0.1:7,", ("127.0.0.1", 7)), ("[::1]", ("::1", 26379))])
def test_sentinel_address_forms(hosts: str, address: tuple[str, int]) -> None:
    [sentinel] = connect(f"redis+sentinel://{hosts}/main").connection_pool.sentinel_manager.sentinels
    options = sentinel.get_connection_kwargs()

    assert (options["host"], options["port"]) == address
