"""Whether Redis would go on without a host, as its sentinels see it now."""

import socket
from collections import Counter
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

import redis

CANNOT_LIST: Final = "the sentinels do not show their replicas; run site.yml, or allow their user `+sentinel|slaves`"


class Address(NamedTuple):
    host: str
    port: int

    def is_on(self, host: str) -> bool:
        """Sentinel may know a server by its IP address, and the caller by its name."""
        return self.host == host or not _resolved(self.host).isdisjoint(_resolved(host))


@dataclass(frozen=True, slots=True, kw_only=True)
class SentinelView:
    primary: Address
    is_primary_up: bool
    votes_needed: int  # for a failover
    promotable: Sequence[Address] | None  # None: the account may not list the replicas
    lost_replicas: Sequence[Address] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Redundancy:
    sentinels: Mapping[Address, SentinelView | None]  # None: it does not answer, or does not know the service
    only_server: Address | None = None  # without Sentinel

    @property
    def addresses(self) -> set[Address]:
        found = {self.only_server} if self.only_server else set(self.sentinels)
        for view in filter(None, self.sentinels.values()):
            found.update([view.primary, *(view.promotable or ())])
        return found

    @property
    def hosts(self) -> list[str]:
        return sorted({address.host for address in self.addresses})


def read(client: redis.Redis) -> Redundancy:
    """Ask all sentinels of `REDIS_URL` at once."""
    pool = client.connection_pool
    if not isinstance(pool, redis.SentinelConnectionPool):
        return Redundancy(sentinels={}, only_server=_address_of(client))
    sentinels = list(pool.sentinel_manager.sentinels)
    with ThreadPoolExecutor(len(sentinels), thread_name_prefix="sentinels") as threads:
        views = threads.map(partial(_view, pool.service_name), sentinels)
        return Redundancy(sentinels=dict(zip(map(_address_of, sentinels), views, strict=True)))


def uses_tls(client: redis.Redis) -> bool:
    return issubclass(client.connection_pool.connection_class, redis.SSLConnection)


def why_stops_without(redundancy: Redundancy, host: str) -> str | None:
    """Return why Redis would not go on by itself without a host, which may be down already."""
    if not any(address.is_on(host) for address in redundancy.addresses):
        return None
    if redundancy.only_server:
        return "REDIS_URL names one server, and no sentinels"
    views = [view for address, view in redundancy.sentinels.items() if view and not address.is_on(host)]
    if not views:
        return "no sentinel on another host answers"
    if len({view.primary for view in views}) > 1:
        return "the sentinels do not agree on the primary"
    if not views[0].primary.is_on(host):
        return None if all(view.is_primary_up for view in views) else "the Redis primary on another host is down"
    votes_needed = max(view.votes_needed for view in views)
    if len(views) < votes_needed:
        return f"a failover needs {votes_needed} sentinels, and only {len(views)} would remain"
    for view in views:  # any of them may lead the failover
        if view.promotable is None:
            return CANNOT_LIST
        if all(replica.is_on(host) for replica in view.promotable):
            return "no other host has a Redis replica that could be promoted"
    return None


def lost_servers(redundancy: Redundancy) -> list[Address]:
    """Return the servers that are down or do not replicate, as most of the answering sentinels see it."""
    views = [view for view in redundancy.sentinels.values() if view]
    votes = Counter[Address]()
    for view in views:
        votes.update(view.lost_replicas)
        if not view.is_primary_up:
            votes[view.primary] += 1
    return sorted(address for address, count in votes.items() if 2 * count > len(views))


def _view(service: str, sentinel: Any) -> SentinelView | None:
    promotable = None
    replicas = []
    try:
        primary = sentinel.sentinel_masters().get(service)
        if primary is None:
            return None
        with suppress(redis.exceptions.NoPermissionError):
            replicas = sentinel.sentinel_slaves(service)
            promotable = [Address(replica["ip"], replica["port"]) for replica in replicas if _is_promotable(replica)]
    except redis.RedisError:
        return None
    finally:
        sentinel.connection_pool.disconnect(inuse_connections=False)  # closing the client leaves these open
    # Whatever the quorum is, a failover needs a majority of all sentinels that were ever seen.
    majority = (primary["num-other-sentinels"] + 1) // 2 + 1
    return SentinelView(
        primary=Address(primary["ip"], primary["port"]),
        is_primary_up=not primary["is_sdown"],
        votes_needed=max(primary["quorum"], majority),
        promotable=promotable,
        lost_replicas=[
            Address(replica["ip"], replica["port"])
            for replica in replicas
            # Without a primary, no replica has a link.
            if not (_is_up(replica) if primary["is_sdown"] else _follows(replica))
        ],
    )


def _is_promotable(replica: Mapping[str, Any]) -> bool:
    return _follows(replica) and int(replica["slave-priority"]) > 0


def _follows(replica: Mapping[str, Any]) -> bool:
    return _is_up(replica) and replica["master-link-status"] == "ok"


def _is_up(replica: Mapping[str, Any]) -> bool:
    return not (replica["is_sdown"] or replica["is_disconnected"])


def _address_of(client: redis.Redis) -> Address:
    options = client.get_connection_kwargs()
    return Address(options.get("host", "localhost"), options.get("port", 0))  # a Unix socket has neither


def _resolved(host: str) -> set[str]:
    try:
        return {str(address[0]) for *_, address in socket.getaddrinfo(host, None)}
    except (OSError, UnicodeError):
        return set()
