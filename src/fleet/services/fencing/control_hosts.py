"""Nodes that also run the control plane: whether it goes on without one, and which reconciler may fence it.

| a reconciler's own node | another reconciler runs on a host that is not missing | the reconciler                   |
|-------------------------|-------------------------------------------------------|----------------------------------|
| is not missing          |                                                       | leads if it gets the lease       |
| is missing              | yes                                                   | resigns, and takes no lease      |
| is missing              | no                                                    | may lead, but spares its host    |
"""

from collections.abc import Mapping
from functools import cached_property
from urllib.parse import urlsplit

from fleet.ledger.db import replication
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import outages
from fleet.ledger.records.control_plane import reconcilers
from fleet.model.errors import ApiUnavailable
from fleet.model.fencing.fence_conditions import OWN_HOST, FenceReason, FenceRefusal
from fleet.queue import redundancy
from fleet.queue.connection import connect
from fleet.services.base.context import Context
from fleet.services.fencing.service_watch import ApiProbe


def must_stand_back(db: Database, own_node: str) -> bool:
    return bool(outages.missing_among(db, [own_node])) and _has_successor(db, own_node)


def _has_successor(db: Database, own_node: str) -> bool:
    others = set(reconcilers.present(db)) - {own_node}
    return bool(others and others - outages.missing_among(db, others))


class ControlHosts:
    """Asks MariaDB and the sentinels at most once, so each check needs a new one."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx

    def foreseen_refusal(self, node: str, runs: Mapping[str, str]) -> FenceRefusal | None:
        if node == self._ctx.settings.node_name and not _has_successor(self._ctx.database, node):
            return OWN_HOST
        why = self.why_needed(runs)
        return FenceRefusal(FenceReason.NEEDED_SERVER, why) if why else None

    def why_needed(self, runs: Mapping[str, str]) -> str | None:
        """Return what would stop without a host. A server that cannot be found counts as needed."""
        checks = (
            ("mariadb", "MariaDB", self._why_database_stops),
            ("redis", "Redis", self._why_redis_stops),
            ("control", "the API", self._why_api_stops),
        )
        for server, title, why_stops in checks:
            why = why_stops(runs[server]) if server in runs else None
            if why:
                return f"{title} may not go on without the host: {why}"
        return None

    def _why_database_stops(self, host: str) -> str | None:
        if all(url.host != host for url in self._ctx.database.urls):
            return f"DATABASE_URL does not name {host}"
        return replication.why_stops_without(self._database_states, host)

    def _why_redis_stops(self, host: str) -> str | None:
        if not any(address.is_on(host) for address in self._redis.addresses):
            return f"neither REDIS_URL nor a sentinel names {host}"
        return redundancy.why_stops_without(self._redis, host)

    def _why_api_stops(self, host: str) -> str | None:
        settings = self._ctx.settings
        others = [url for url in settings.api_urls if urlsplit(url).hostname != host.lower()]
        try:
            ApiProbe(others, settings.api_ca_file)()
        except ApiUnavailable:
            return "no other host of API_URL is ready"
        return None

    @cached_property
    def _database_states(self) -> Mapping[str, replication.State]:
        return replication.read(self._ctx.database.urls)

    @cached_property
    def _redis(self) -> redundancy.Redundancy:
        with connect(self._ctx.settings.redis_url) as client:
            return redundancy.read(client)
