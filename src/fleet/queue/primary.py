"""Connections that leave a Redis server when it has become a replica, so that they look up its address again.

A proxy or a DNS name can move to a new primary while the old one keeps its connections. redis-py handles that only
with Sentinel.

| connection | how it finds out |
|---|---|
| a new one | the role in the reply to HELLO, with which it logs in |
| writes or pops | the error READONLY, or UNBLOCKED if it was waiting |
| publishes or subscribes, which a replica allows | it sends HELLO again; unlike ROLE, that needs no permission |
"""

import weakref
from typing import Any, Final, NoReturn

import redis
from redis.connection import AbstractConnection
from redis.utils import str_if_bytes

IS_REPLICA: Final = "the server at REDIS_URL is a replica, not the primary"


class _PrimaryConnection(AbstractConnection):
    pool: redis.ConnectionPool

    def on_connect_check_health(self, check_health: bool = True) -> None:  # noqa: FBT001, FBT002  # as in redis-py
        super().on_connect_check_health(check_health)
        if _is_replica(self.handshake_metadata):
            raise redis.ConnectionError(IS_REPLICA)

    def read_response(self, *arguments: Any, **options: Any) -> Any:
        try:
            return super().read_response(*arguments, **options)
        except redis.ResponseError as error:
            if isinstance(error, redis.ReadOnlyError) or str(error).startswith("UNBLOCKED "):
                _leave(self.pool)
            raise


class _Tcp(_PrimaryConnection, redis.Connection):
    pass


class _Tls(_PrimaryConnection, redis.SSLConnection):
    pass


class _Unix(_PrimaryConnection, redis.UnixDomainSocketConnection):
    pass


class PrimaryPool(redis.ConnectionPool):
    def __init__(self, connection_class: type = redis.Connection, **options: Any) -> None:
        classes: dict[type, Any] = {
            redis.Connection: _Tcp,
            redis.SSLConnection: _Tls,
            redis.UnixDomainSocketConnection: _Unix,
        }
        super().__init__(classes[connection_class], **options)

    def make_connection(self) -> Any:
        connection: Any = super().make_connection()
        connection.pool = weakref.proxy(self)
        return connection


def require_primary(client: redis.Redis, hello_reply: Any) -> None:
    """If the reply is a replica's, renew all connections of the client, and raise redis.ConnectionError."""
    if _is_replica(hello_reply):
        _leave(client.connection_pool)


def _is_replica(hello_reply: Any) -> bool:
    if isinstance(hello_reply, list):  # with protocol=2
        hello_reply = dict(zip(hello_reply[::2], hello_reply[1::2], strict=True))
    return any(
        str_if_bytes(name) == "role" and str_if_bytes(value) == "replica" for name, value in (hello_reply or {}).items()
    )


def _leave(pool: redis.ConnectionPool) -> NoReturn:
    """The pool's other connections probably lead to the same server. Those in use reconnect in their own threads."""
    pool.update_active_connections_for_reconnect()
    pool.disconnect(inuse_connections=False)
    raise redis.ConnectionError(IS_REPLICA)
