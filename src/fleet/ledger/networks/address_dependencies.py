"""Keeps back the addresses that guests rely on without owning them, as rows of `shared_addresses` (docs/adr/0025).

| role       | the row is written when                          | it goes when                                 |
|------------|--------------------------------------------------|----------------------------------------------|
| `floating` | an update lets the address pass a guest's filter | the node confirms the filter without it      |
| `server`   | a range has a guest's gateway or name server     | the node confirms a stopped guest without it |
| `network`  | a range has the name server of another network   | that network no longer names the server      |

A network keeps its own gateway and name servers back, so an ordinary create writes no row. A change of a network writes
the rows for the guests that still have the former ones. `checks/address_list.py` does so for a rebuilt instance.
"""

import json
from collections.abc import Iterable, Iterator
from functools import cache
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Source, Sql
from fleet.ledger.networks import addresses, records
from fleet.ledger.networks.addresses import NO_INSTANCE, Address, Role, is_gone
from fleet.model.instances.stored_request import StoredRequest
from fleet.model.networks.address_dependencies import Server, floating_addresses, servers_of
from fleet.model.networks.cluster_network import Networks

ROWS_PER_READ: Final = 1000

WITH_SETTINGS = Sql(f"""
    SELECT i.uuid, JSON_EXTRACT(i.request, '$.fixed_addresses') AS fixed_addresses,
        JSON_EXTRACT(i.request, '$.interfaces') AS interfaces
    FROM instances i WHERE i.uuid > :after AND NOT ({is_gone("i.uuid")})
        AND COALESCE(JSON_EXTRACT(i.request, '$.fixed_addresses'), JSON_EXTRACT(i.request, '$.interfaces')) IS NOT NULL
    ORDER BY i.uuid LIMIT :limit
""")


class Ranges:
    """Finds the ranges that have a server. Many guests have the same servers, so it remembers each answer."""

    def __init__(self, networks: Networks) -> None:
        self._networks = {name: network for name, network in networks.items() if network.range}
        self.handing_out = cache(self._handing_out)

    def having(self, server: Server) -> list[Address]:
        return [
            Address(name, server.address)
            for name, network in self._networks.items()
            if server.network in {None, name} and network.has_in_range(server.address)
        ]

    def _handing_out(self, server: Server) -> list[Address]:
        return [found for found in self.having(server) if self._networks[found.network].hands_out(found.address)]


def hold(conn: Connection, uuid: str, request: StoredRequest, ranges: Ranges | None = None) -> None:
    """Keep back the floating addresses and the servers of a request."""
    batch = Batch(conn)
    for floating in sorted(floating_addresses(request)):
        addresses.share(batch, uuid, Address(*floating), Role.FLOATING)
    servers = servers_of(request)
    if servers:
        _hold_servers(batch, uuid, servers, ranges or Ranges(records.load(conn)))
    batch.send()


def hold_replaced(conn: Connection, uuid: str, before: StoredRequest, after: StoredRequest) -> None:
    """Keep back the servers that an update takes from a request. The guest has them until its next boot.

    That includes the network's own servers, because a later change of the network no longer finds them in the request.
    """
    replaced = servers_of(before) - servers_of(after)
    if replaced:
        ranges = Ranges(records.load(conn))
        for address in sorted({address for server in replaced for address in ranges.having(server)}):
            addresses.share(conn, uuid, address, Role.SERVER)


def follow_change(conn: Connection) -> None:
    """Keep back the servers of all guests and networks. The caller has just written a network, and holds its lock."""
    networks = records.load(conn)
    ranges = Ranges(networks)
    if any(network.range for network in networks.values()):
        for page in _pages(conn):
            batch = Batch(conn)
            for uuid, request in page:
                _hold_servers(batch, uuid, servers_of(request), ranges)
            batch.send()
    _store_of_networks(conn, _of_networks(networks))


def renew_networks(db: Database) -> None:
    """Two networks may have changed at the same time."""
    if _of_networks(records.load(db)) != addresses.shared_by(db, NO_INSTANCE, Role.NETWORK):
        db.unit(lambda conn: _store_of_networks(conn, _of_networks(records.load(conn))))


def outdated(source: Source, uuid: str, request: StoredRequest, *, is_off: bool) -> list[tuple[Address, Role]]:
    """Return the rows that a domain with this request no longer needs. A running guest has the servers of its boot."""
    floating = floating_addresses(request)
    servers = {server.address for server in servers_of(request)}
    return [
        (address, role)
        for address, role in addresses.shares_of(source, uuid)
        if (role is Role.FLOATING and address not in floating)
        or (role is Role.SERVER and is_off and address.address not in servers)
        or (role is Role.FORMER and is_off)
    ]


def _hold_servers(batch: Batch, uuid: str, servers: Iterable[Server], ranges: Ranges) -> None:
    for address in sorted({address for server in servers for address in ranges.handing_out(server)}):
        addresses.share(batch, uuid, address, Role.SERVER)


def _pages(source: Source) -> Iterator[list[tuple[str, StoredRequest]]]:
    after = ""
    has_more = True
    while has_more:
        page: list[tuple[str, StoredRequest]] = []
        for row in WITH_SETTINGS.all(source, after=after, limit=ROWS_PER_READ):
            after = row["uuid"]
            fixed = json.loads(row["fixed_addresses"] or "{}")
            page.append((after, {"fixed_addresses": fixed, "interfaces": json.loads(row["interfaces"] or "{}")}))
        yield page
        has_more = len(page) == ROWS_PER_READ


def _of_networks(networks: Networks) -> set[Address]:
    ranges = Ranges(networks)
    routed = {server for network in networks.values() for server in network.dns if not network.has_in_subnet(server)}
    return {address for server in routed for address in ranges.handing_out(Server(server, network=None))}


def _store_of_networks(conn: Connection, wanted: set[Address]) -> None:
    stored = addresses.shared_by(conn, NO_INSTANCE, Role.NETWORK)
    batch = Batch(conn)
    for address in sorted(stored - wanted):
        addresses.unshare(batch, NO_INSTANCE, address, Role.NETWORK)
    for address in sorted(wanted - stored):
        addresses.share(batch, NO_INSTANCE, address, Role.NETWORK)
    batch.send()
