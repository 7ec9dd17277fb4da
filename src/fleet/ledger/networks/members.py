"""The interfaces on a node network, and the addresses that unfiltered guests are known to use there."""

import json
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Record, Source, Sql
from fleet.ledger.networks import addresses, records
from fleet.ledger.networks.addresses import Address, Role
from fleet.ledger.records.instance_queries.instance_states import SHOWN_STATE
from fleet.model.lifecycle import InstanceState
from fleet.model.networks.cluster_network import ClusterNetwork
from fleet.model.networks.fixed_addresses import ADDRESSES_MAX, without_prefix
from fleet.model.networks.interfaces import Interface, interfaces_of
from fleet.model.nodes.node import Offer

ROWS_PER_READ: Final = 1000

_COLUMNS = f"""
    i.uuid, i.namespace, i.name, {SHOWN_STATE} AS state, JSON_EXTRACT(i.request, '$.networks') AS networks,
    JSON_EXTRACT(i.request, '$.fixed_addresses') AS fixed_addresses,
    JSON_EXTRACT(i.request, '$.interfaces') AS interfaces, JSON_EXTRACT(i.request, '$.identity') AS identity,
    JSON_EXTRACT(i.request, '$.basic_filters') AS basic_filters,
    JSON_EXTRACT(i.guest, '$.addresses') AS reported, JSON_EXTRACT(i.guest, '$.networks') AS present
"""
# A deleted instance counts while its guest may still run.
PAGE = Sql(f"""
    SELECT {_COLUMNS} FROM instances i
    WHERE i.uuid > :after [AND i.namespace = :namespace] AND JSON_EXTRACT(i.request, '$.external') IS NULL
        AND (i.state <> 'deleted' OR i.uuid IN (
            SELECT instance_uuid FROM operations WHERE state IN ('pending', 'running')))
        AND COALESCE(
            INSTR(COALESCE(JSON_EXTRACT(i.request, '$.networks'), JSON_EXTRACT(i.guest, '$.networks')), :quoted) > 0,
            i.node_id IN :by_default)
    ORDER BY i.uuid LIMIT :limit
""")
ONE = Sql(
    f"SELECT {_COLUMNS} FROM instances i WHERE i.uuid = :uuid [AND i.node_id = :node_id] AND i.state <> 'deleted'"
)
OFFERS = Sql("""
    SELECT id, JSON_EXTRACT(worker, '$.networks') AS networks,
        JSON_EXTRACT(worker, '$.absent_default') AS absent_default
    FROM nodes WHERE worker IS NOT NULL [AND id = :node_id]
""")
HELD = Sql(f"""
    SELECT address FROM instance_addresses WHERE network = :network AND instance_uuid = :uuid
    UNION SELECT address FROM shared_addresses
    WHERE network = :network AND instance_uuid = :uuid AND role = '{Role.REPORTED}'
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    instance_uuid: str
    namespace: str
    name: str
    state: str
    interface: Interface
    reported: Sequence[str]  # those in the subnet; none for a filtered guest, which can use no other than its own

    @property
    def assigned(self) -> list[str]:
        return [without_prefix(address) for address in self.interface.addresses]

    @property
    def addresses(self) -> list[str]:
        return list(dict.fromkeys([*self.assigned, *self.reported]))


def of(source: Source, network: ClusterNetwork, namespace: str | None = None, after: str = "") -> Iterator[Member]:
    """Yield them by uuid."""
    name = network.node_network
    by_default = [node_id for node_id, default in _defaults(source).items() if default == name]
    selection = {"namespace": namespace, "quoted": json.dumps(name), "by_default": by_default}
    has_more = True
    while has_more:
        rows = PAGE.all(source, **selection, after=after, limit=ROWS_PER_READ)
        for row in rows:
            after = row["uuid"]
            yield _member(row, network)
        has_more = len(rows) == ROWS_PER_READ


def hold_known(conn: Connection, network: ClusterNetwork, member: Member) -> None:
    """Keep the member's addresses from other guests. An address that another instance has is shared with it."""
    for text in sorted(member.addresses):
        address = Address(network.node_network, text)
        other_owner = addresses.take(conn, member.instance_uuid, address)
        if other_owner is None:
            continue
        if _has_let_go(conn, network, other_owner.uuid, text):
            addresses.DELETE.run(conn, address._asdict(), uuid=other_owner.uuid)
        addresses.hold(
            conn, member.instance_uuid, address, Role.DUPLICATE if text in member.assigned else Role.REPORTED
        )


def _has_let_go(conn: Connection, network: ClusterNetwork, uuid: str, address: str) -> bool:
    """DHCP can give the address of a stopped guest to another. Its row must not go with the former."""
    row = ONE.first(conn, uuid=uuid, node_id=None)
    if row is None or (row["networks"] and network.node_network not in json.loads(row["networks"])):
        return False
    return address not in _member(row, network).addresses


def follow_report(db: Database, uuid: str, node_id: int) -> None:
    """Hold the addresses that a guest reports now, in place of earlier ones. One that reports none keeps those."""
    networks = {name: network for name, network in records.load(db).items() if network.range}
    row = ONE.first(db, uuid=uuid, node_id=node_id) if networks else None
    if row is None:
        return
    names = json.loads(row["networks"] or row["present"] or "[]") or _defaults(db, node_id).values()
    members = {name: _member(row, networks[name]) for name in sorted(names) if name in networks}
    reporting = {name: member for name, member in members.items() if member.reported}

    def work(conn: Connection) -> None:
        for name, member in reporting.items():
            held = _held(conn, name, uuid)
            if ONE.first(conn, uuid=uuid, node_id=node_id) == row:  # or else it may just have got one of these
                _release(conn, name, uuid, held.difference(member.addresses))
            hold_known(conn, networks[name], member)

    if reporting:
        db.unit(work)


def release_reported(conn: Connection, network: ClusterNetwork, member: Member) -> None:
    """A later range finds the addresses in the guest's report again. A guest on a lost node has no report any more."""
    if member.state not in {InstanceState.LOST, InstanceState.DELETED}:
        held = _held(conn, network.node_network, member.instance_uuid)
        _release(conn, network.node_network, member.instance_uuid, held.difference(member.assigned))


def _held(conn: Connection, network: str, uuid: str) -> set[str]:
    return set(HELD.scalars(conn, network=network, uuid=uuid))


def _release(conn: Connection, network: str, uuid: str, texts: Iterable[str]) -> None:
    for text in sorted(texts):
        addresses.DELETE.run(conn, network=network, address=text, uuid=uuid)
        addresses.unshare(conn, uuid, Address(network, text), Role.REPORTED)


def _defaults(source: Source, node_id: int | None = None) -> dict[int, str]:
    defaults = {}
    for row in OFFERS.all(source, node_id=node_id):
        lists = {name: tuple(json.loads(row[name] or "[]")) for name in ("networks", "absent_default")}
        defaults[row["id"]] = Offer(**lists).default_network
    return defaults


def _member(row: Record, network: ClusterNetwork) -> Member:
    interfaces = interfaces_of(
        row["uuid"],
        {
            "networks": json.loads(row["networks"] or "[]"),
            "fixed_addresses": json.loads(row["fixed_addresses"] or "{}"),
            "interfaces": json.loads(row["interfaces"] or "{}"),
            "basic_filters": json.loads(row["basic_filters"] or "[]"),
            "identity": json.loads(row["identity"] or "{}"),
        },
    )
    (interface,) = (one for one in interfaces if one.network in {"", network.node_network})
    reported = [] if interface.filtered else json.loads(row["reported"] or "[]")
    in_subnet = [str(ip_address(address)) for address in reported if network.has_in_subnet(address)]
    return Member(
        instance_uuid=row["uuid"],
        namespace=row["namespace"],
        name=row["name"],
        state=row["state"],
        interface=interface,
        reported=in_subnet[:ADDRESSES_MAX],  # a guest can report anything, and must not use up the range
    )
