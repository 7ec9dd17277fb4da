"""Redis clients for `REDIS_URL`. Every wait has a timeout."""

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final
from urllib.parse import urlsplit

import redis
from redis.backoff import ExponentialWithJitterBackoff, NoBackoff
from redis.connection import parse_url
from redis.retry import Retry
from redis.utils import str_if_bytes

from fleet.model.errors import InvalidRequest, QueueUnavailable
from fleet.queue.primary import PrimaryPool
from fleet.queue.sentinels import LoginRefused, Sentinels

CONNECT_SECONDS: Final = 1.0
PRODUCER_SECONDS: Final = 1.0  # short, because the sweeper repeats a lost wake-up
CONSUMER_SECONDS: Final = 3.0  # a command blocks for one second; a longer timeout delays a failover
SENTINEL_PORT: Final = 26379
SENTINEL_FORM: Final = "redis+sentinel://[user:password@]host:port,host:port/service/database"
_BOOLEANS: Final = {"true": True, "yes": True, "1": True, "false": False, "no": False, "0": False}


def connect(url: str, *, blocking: bool = False, hasty_seconds: float | None = None) -> redis.Redis:
    """Return a client without connecting. `hasty_seconds` replaces both timeouts and turns retries off."""
    retries = 0 if blocking or hasty_seconds else 1  # redis-py retries on the same server, without asking Sentinel
    options: dict[str, Any] = {
        "socket_connect_timeout": hasty_seconds or CONNECT_SECONDS,
        "socket_timeout": hasty_seconds or (CONSUMER_SECONDS if blocking else PRODUCER_SECONDS),
        "health_check_interval": 30,
        "retry": Retry(ExponentialWithJitterBackoff(cap=0.1, base=0.02), retries),
    }
    try:
        if url.lower().startswith("redis+sentinel:"):
            pool = _sentinel_pool(url, options)
        else:
            options |= parse_url(url)  # type: ignore[no-untyped-call]
            if _pop_flag(options, "ssl", default=False):
                options["connection_class"] = redis.SSLConnection
            pool = PrimaryPool(**options)
        pool.connection_class(**pool.connection_kwargs)  # else an unknown option would fail at the first command
    except (ValueError, TypeError, KeyError, redis.RedisError):
        # The original error repeats the value, which may be a secret.
        raise InvalidRequest("REDIS_URL has an option that cannot be read; accepted: those of redis-py") from None
    return redis.Redis.from_pool(pool)


def _sentinel_pool(url: str, options: dict[str, Any]) -> redis.ConnectionPool:
    """TLS options also apply to the sentinels, unless `sentinel_ssl` differs. They have their own login."""
    parts = urlsplit(url)
    login, _, hosts = parts.netloc.rpartition("@")
    service, _, database = parts.path.strip("/").partition("/")
    found = [re.fullmatch(r"(\[.+\]|[^:]+)(?::(\d+))?", host) for host in hosts.replace(",", " ").split()]
    if not service or not found or not all(found) or not (database or "0").isdecimal():
        raise InvalidRequest(f"REDIS_URL must have the form {SENTINEL_FORM}")
    options |= parse_url(f"redis://{login}@/{database or 0}?{parts.query}")  # type: ignore[no-untyped-call]
    use_tls = _pop_flag(options, "ssl", default=False)
    timeout = min(CONNECT_SECONDS, options["socket_connect_timeout"])
    sentinel_options = {
        "socket_connect_timeout": timeout,
        "socket_timeout": timeout,
        "retry": Retry(NoBackoff(), 0),  # by default, redis-py retries a dead sentinel before it asks the next one
        "username": options.pop("sentinel_username", None),
        "password": options.pop("sentinel_password", None),
        "ssl": _pop_flag(options, "sentinel_ssl", default=use_tls),
        **{name: value for name, value in options.items() if name.startswith("ssl_")},
    }
    addresses = [(host[1].strip("[]"), int(host[2] or SENTINEL_PORT)) for host in found if host]
    sentinel = Sentinels(addresses, sentinel_kwargs=sentinel_options)  # type: ignore[no-untyped-call]
    return redis.SentinelConnectionPool(service, sentinel, ssl=use_tls, **options)  # type: ignore[no-untyped-call]


def _pop_flag(options: dict[str, Any], name: str, *, default: bool) -> bool:
    return _BOOLEANS[str(options.pop(name, default)).lower()]


def eviction(client: redis.Redis) -> tuple[str | None, int | None]:
    """Return the server's maxmemory-policy and its maxmemory in bytes; None where the server hides them."""
    found: dict[Any, Any] = {}
    with queue_errors(), suppress(redis.ResponseError):
        with suppress(redis.ResponseError):  # hosted servers often forbid CONFIG
            found = client.config_get("maxmemory-policy", "maxmemory")
        found = found or client.info("memory")
    values = {str_if_bytes(key).replace("-", "_"): str(str_if_bytes(value)) for key, value in found.items()}
    memory = values.get("maxmemory", "")
    return values.get("maxmemory_policy"), int(memory) if memory.isdecimal() else None


def ping(client: redis.Redis) -> None:
    with queue_errors():
        client.ping()


@contextmanager
def queue_errors() -> Iterator[None]:
    try:
        yield
    except redis.RedisError as error:
        raise unavailable(error) from error


def unavailable(error: Exception) -> QueueUnavailable:
    cause = str(error).partition("\n")[0]
    if match := re.fullmatch(r"Error -?\d+ connecting to (\S+)\. (.*?)\.?", cause):
        cause = f"{match[1]} cannot be reached: {match[2].lower()}"
    message = "the queue's server did not answer{}; accepted work is kept and will be woken later".format
    if isinstance(error, redis.AuthenticationError):
        if not isinstance(error, LoginRefused):
            cause = f"the queue's server refused the login; check the user and the password in REDIS_URL ({cause})"
        return QueueUnavailable(cause, public_message=message(""), operator_message=cause)
    return QueueUnavailable(message(f" ({error})"), public_message=message(""), operator_message=message(f" ({cause})"))
