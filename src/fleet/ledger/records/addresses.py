"""Keeps addresses unique: a MAC address in the whole fleet, and an IP address on its network (docs/adr/0025).

Each address in use is a row of `instance_addresses`, whose primary key decides every race. A create writes its rows in
its own transaction. `ledger/checks/address_list.py` adds those of guests that came to be in another way.

A row counts until no guest of its instance can run any more (`IS_FREE`). It is removed when the address is named
again, or by the reconciler. So it does not matter which release has deleted the instance.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Insert, Source, Sql
from fleet.model.errors import AddressTaken
from fleet.model.interfaces import held_addresses, interfaces_of
from fleet.model.request import InstanceRequest
from fleet.model.stored_request import StoredRequest

EVERY_NETWORK: Final = ""  # the scope of a MAC address
FREED_MAX: Final = 1000  # in one transaction

# A lost instance is deleted at once, but its node has an open operation until it has returned or is removed.
IS_FREE = """
    COALESCE(i.state, 'deleted') = 'deleted'
    AND NOT EXISTS (SELECT 1 FROM charges c WHERE c.instance_uuid = a.instance_uuid)
    AND NOT EXISTS (
        SELECT 1 FROM operations o WHERE o.instance_uuid = a.instance_uuid AND o.state IN ('pending', 'running')
    )
"""
HOLDERS = "FROM instance_addresses a LEFT JOIN instances i ON i.uuid = a.instance_uuid"
_ROW = "INTO instance_addresses (network, address, instance_uuid) VALUES (:network, :address, :uuid)"
INSERT = Insert(f"INSERT {_ROW}")
INSERT_IF_FREE = Sql(f"INSERT {{ignore}} {_ROW}")
HOLDER = Sql(f"""
    SELECT a.instance_uuid AS uuid, i.namespace, i.name, i.state, {IS_FREE} AS is_free {HOLDERS}
    WHERE a.network = :network AND a.address = :address
""")
FREE = Sql(f"SELECT a.network, a.address, a.instance_uuid AS uuid {HOLDERS} WHERE {IS_FREE} LIMIT :limit")
DELETE = Sql("DELETE FROM instance_addresses WHERE network = :network AND address = :address AND instance_uuid = :uuid")
WAITING_NODES = Sql("""
    SELECT DISTINCT n.name FROM operations o JOIN nodes n ON n.id = o.node_id
    WHERE o.instance_uuid = :uuid AND o.state IN ('pending', 'running') ORDER BY n.name
""")


class Address(NamedTuple):
    network: str
    address: str

    def __str__(self) -> str:
        if self.network == EVERY_NETWORK:
            return f"the MAC address {self.address}"
        return f"the address {self.address} on network {self.network}"


class Holder(NamedTuple):
    uuid: str
    namespace: str
    name: str
    state: str
    is_free: bool  # the instance is gone, and its row is not removed yet


def named_in(request: StoredRequest) -> set[Address]:
    """Return the addresses that a stored request names, and its automatic ones."""
    named = {Address(*held) for held in held_addresses(request)}
    for fixed in request.get("fixed_addresses", {}).values():
        if fixed.get("mac"):
            named.add(Address(EVERY_NETWORK, fixed["mac"]))
    return named


def named_by(request: InstanceRequest) -> set[Address]:
    return named_in(request.stored()) if request.fixed_addresses else set()


def insert_chosen(target: Connection | Batch, uuid: str, request: StoredRequest) -> None:
    """Add the MAC addresses that fleet chooses for a new instance. They come from its uuid, so no one can name them."""
    macs = {Address(EVERY_NETWORK, interface.mac) for interface in interfaces_of(uuid, request)}
    for address in macs - named_in(request):
        INSERT.into(target, address._asdict(), uuid=uuid)


def reserve(conn: Connection, uuid: str, named: Iterable[Address]) -> None:
    """Raise AddressTaken, or give the addresses to the instance when the transaction commits."""
    for address in sorted(named):
        other = take(conn, uuid, address)
        if other is not None:
            raise _taken(conn, address, other)


def take(conn: Connection, uuid: str, address: Address) -> Holder | None:
    """Give an address to an instance, or return its other holder. This waits for a transaction that has written it."""
    before = holder(conn, address)
    if before is not None and before.uuid == uuid:
        return None
    if before is not None and before.is_free:
        DELETE.run(conn, address._asdict(), uuid=before.uuid)
    if INSERT_IF_FREE.run(conn, address._asdict(), uuid=uuid).rowcount:
        return None
    found = holder(conn, address)
    assert found is not None, "the refused INSERT holds a lock on the row"
    return None if found.uuid == uuid else found


def require_free(source: Source, named: Iterable[Address]) -> None:
    for address in sorted(named):
        found = holder(source, address)
        if found is not None and not found.is_free:
            raise _taken(source, address, found)


def holder(source: Source, address: Address) -> Holder | None:
    row = HOLDER.first(source, **address._asdict())
    return None if row is None else Holder(**row)


def remove_free(db: Database) -> bool:
    """Remove some rows of instances that are gone. Return whether there may be more."""
    rows = FREE.all(db, limit=FREED_MAX)

    def remove(conn: Connection) -> None:
        batch = Batch(conn)
        for row in rows:
            DELETE.into(batch, row)
        batch.send()

    if rows:
        db.unit(remove)
    return len(rows) == FREED_MAX


def _taken(source: Source, address: Address, other: Holder) -> AddressTaken:
    problem = f"{address} belongs to instance {other.name} ({other.uuid}) in namespace {other.namespace}"
    nodes = WAITING_NODES.scalars(source, uuid=other.uuid) if other.state == "deleted" else []
    if nodes:
        problem += (
            f"; it is deleted, but its guest may still run on {' and '.join(nodes)}, "
            "until that node has returned or `fleet node remove` has removed it"
        )
    elif other.state == "deleting":
        problem += "; try again when its delete has ended"
    return AddressTaken(problem, address=address.address, instance_uuid=other.uuid)
