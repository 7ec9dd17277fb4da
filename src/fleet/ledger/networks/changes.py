"""Creates, updates and deletes cluster networks. A change holds the network's lock, so no guest joins meanwhile."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.networks import address_dependencies, allocation, members, records, second_names, unknown_guests
from fleet.ledger.networks.members import Member
from fleet.ledger.records import events
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.requests import idempotency
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.access.actor import Actor
from fleet.model.errors import Conflict, NoSuch
from fleet.model.expected_values import Values, require_as_expected, require_unchanged
from fleet.model.networks.cluster_network import ClusterNetwork
from fleet.names import SYSTEM

NAMED_MAX: Final = 3

INSERT = Sql("""
    INSERT INTO networks (node_network, name, definition, created_at) VALUES (:node_network, :name, :definition, {now})
""")
UPDATE = Sql("UPDATE networks SET definition = :definition WHERE node_network = :node_network")
DELETE = Sql("DELETE FROM networks WHERE node_network = :node_network")


def create(db: Database, network: ClusterNetwork, keyed: Keyed | None = None, *, by: Actor) -> None:
    def work(conn: Connection) -> bool:
        if network.range:
            unknown_guests.mark_reporting(conn)
        idempotency.keep(conn, keyed, {"name": network.name})
        namespaces.TOUCH.run(conn, name=SYSTEM)  # one at a time: no key keeps a name apart from all node networks
        _require_distinct(network, list(records.load(conn).values()))
        second_names.require_none(conn, None, network)
        INSERT.run(conn, node_network=network.node_network, name=network.name, definition=network.model_dump_json())
        present = list(members.of(conn, network)) if network.range or network.exclude else []
        _require_excludable(None, network, present)
        _hold_known(conn, network, present)
        if network.subnet:
            address_dependencies.follow_change(conn)
        events.record(conn, "cluster", "cluster", "network created", network.model_dump(), by=by)
        return True

    db.unit_once(work, lambda conn, _: allocation.LOCK.first(conn, names=[network.node_network]))
    _hold_late_reports(db, network)


def update(db: Database, name: str, changes: Mapping[str, Any], *, expected: Values | None = None, by: Actor) -> None:
    def work(conn: Connection) -> ClusterNetwork:
        if any(_gains_range(network, changes) for network, _ in records.listing(conn, name)):
            unknown_guests.mark_reporting(conn)
        old = _lock(conn, name)
        new = old.changed(changes)
        before = old.model_dump()
        require_unchanged(expected, before, new.model_dump())
        second_names.require_none(conn, old, new)
        changed = {field: value for field, value in new.model_dump().items() if value != before[field]}
        changes_addresses = bool(changed.keys() - {"namespaces", "filter"})
        if changes_addresses:
            present = list(members.of(conn, new))
            _require_excludable(old, new, present)
            _require_kept(conn, old, new, present)
            _hold_known(conn, new, present)
        if changed:
            UPDATE.run(conn, node_network=new.node_network, definition=new.model_dump_json())
            payload = {"name": name, "old": {field: before[field] for field in changed}, "new": changed}
            events.record(conn, "cluster", "cluster", "network updated", payload, by=by)
        if changes_addresses:
            address_dependencies.follow_change(conn)
        return new

    network = db.unit(work)
    if changes.keys() & {"range", "second_range"}:
        _hold_late_reports(db, network)


def delete(db: Database, name: str, *, expected: Values | None = None, by: Actor) -> None:
    def work(conn: Connection) -> str:
        network = _lock(conn, name)
        require_as_expected(expected, network.model_dump())
        if network.range:
            _require_kept(conn, network, None, list(members.of(conn, network)))
        DELETE.run(conn, node_network=network.node_network)
        if network.subnet:
            address_dependencies.follow_change(conn)
        events.record(conn, "cluster", "cluster", "network deleted", network.model_dump(), by=by)
        return network.node_network

    db.unit_once(work, lambda conn, node_network: not allocation.LOCK.first(conn, names=[node_network]))


def _lock(conn: Connection, name: str) -> ClusterNetwork:
    """Lock by the primary key, as a join does."""
    names = [network.node_network for network, _ in records.listing(conn, name)]
    row = allocation.LOCK.first(conn, names=names)
    network = records.parsed(row["definition"]) if row else None
    if network is None or network.name != name:
        raise NoSuch("network")
    return network


def _gains_range(network: ClusterNetwork, changes: Mapping[str, Any]) -> bool:
    return any(changes.get(field) and not getattr(network, field) for field in ("range", "second_range"))


def _require_distinct(new: ClusterNetwork, others: Sequence[ClusterNetwork]) -> None:
    """A request can name a network in both ways, so each name must mean one."""
    for other in others:
        if other.name == new.name:
            raise Conflict(f"network {new.name} exists already")
        if other.node_network == new.node_network:
            raise Conflict(f"the node network {new.node_network} has a record already: network {other.name}")
        if other.node_network == new.name:
            raise Conflict(f"{new.name} is the node network of network {other.name}; choose another name")
        if other.name == new.node_network:
            raise Conflict(f"{new.node_network} is a cluster network, not a node network")
    if len(others) >= records.RECORDS_MAX:
        raise Conflict(f"a cluster can have at most {records.RECORDS_MAX} networks")


def _require_excludable(old: ClusterNetwork | None, new: ClusterNetwork, present: Sequence[Member]) -> None:
    """The admin may name an address that is excluded already. A reported address may be a lease of an excluded pool."""
    in_use = [
        f"{address} of {member.namespace}/{member.name}"
        for member in present
        for address in member.assigned
        if new.excludes(address) and not (old and old.excludes(address))
    ]
    if in_use:
        problem = f"network {new.name} cannot exclude addresses that are in use: {_first_of(in_use)}"
        remedy = "leave them out of the exclusion, or take these instances off the network"
        raise Conflict(f"{problem}; {remedy}", state="in_use", addresses=len(in_use))


def _first_of(entries: Sequence[str]) -> str:
    more = f" and {len(entries) - NAMED_MAX} more" if len(entries) > NAMED_MAX else ""
    return ", ".join(entries[:NAMED_MAX]) + more


def _require_kept(conn: Connection, old: ClusterNetwork, new: ClusterNetwork | None, present: Sequence[Member]) -> None:
    """Refuse to give up addresses of guests that have joined the range. Without a range, forget the reported ones."""
    outside = [
        f"{address} of {member.namespace}/{member.name}"
        for member in present
        if member.interface.automatic or member.interface.filtered
        for address in member.assigned
        if old.has_in_range(address) and not _keeps(old, new, address)
    ]
    if outside:
        subject = "addresses" if new is None else "addresses that it would no longer hand out"
        problem = f"network {old.name} has {subject} in use: {_first_of(outside)}"
        remedy = "delete these instances, or take them off the network"
        raise Conflict(f"{problem}; {remedy}", state="in_use", addresses=len(outside))
    if old.range and not (new and new.range):
        for member in present:
            members.release_reported(conn, old, member)


def _keeps(old: ClusterNetwork, new: ClusterNetwork | None, address: str) -> bool:
    """A guest may become the DNS server. As the gateway, its filter would drop all that it forwards."""
    return new is not None and new.has_in_range(address) and (address not in new.gateways or address in old.gateways)


def _hold_known(conn: Connection, network: ClusterNetwork, present: Sequence[Member]) -> None:
    for member in present if network.range else ():
        for address in filter(network.hands_out, member.interface.floating):
            raise Conflict(f"the range has {address}, a floating address of {member.namespace}/{member.name}")
        if member.reported or not member.interface.automatic:
            members.hold_known(conn, network, member)


def _hold_late_reports(db: Database, network: ClusterNetwork) -> None:
    """A report during the transaction was in neither its list of members, nor did it see the range."""

    def work(conn: Connection) -> None:
        for member in members.of(conn, network):
            if member.reported:
                members.hold_known(conn, network, member)

    if network.range:
        db.unit(work)
