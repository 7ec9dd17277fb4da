"""Keeps addresses unique: a MAC address in the whole fleet, and an IP address on its network (docs/adr/0025).

Each address in use is a row of `instance_addresses`, whose primary key decides every race. A create writes its rows in
its own transaction. `ledger/checks/address_list.py` adds those of guests that came to be in another way.

A row counts until no guest of its instance can run any more (`IS_FREE`). It is removed when the address is named
again, or by the reconciler.

Any further instance that has an address, or relies on it, has a row in `shared_addresses`. So the address stays taken
when its holder goes. No range hands out a shared address, but the admin may name the address of a server.
"""

from collections.abc import Collection, Iterable
from enum import StrEnum
from typing import Final, NamedTuple

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Insert, Source, Sql
from fleet.model.errors import AddressTaken
from fleet.model.instances.stored_request import StoredRequest
from fleet.model.networks.interfaces import held_addresses, interfaces_of
from fleet.model.operations.operation import DELETED_WITHOUT_NODE, KEEP_DISKS
from fleet.model.request import InstanceRequest

EVERY_NETWORK: Final = ""  # the scope of a MAC address
FREED_MAX: Final = 1000  # in one transaction
NO_INSTANCE: Final = ""  # the sharer of a row with the role `network`


class Role(StrEnum):
    """Why an instance has a row in `shared_addresses`."""

    DUPLICATE = "duplicate"  # the address is its own, but another instance had the row first
    REPORTED = "reported"  # likewise, but only its unfiltered guest says so
    OLD_COPY = "old_copy"  # see `networks/old_copies.py`
    NEXT_BOOT = "next_boot"  # this and the next: see `networks/former_addresses.py`
    FORMER = "former"
    FLOATING = "floating"  # this and the next two: see `networks/address_dependencies.py`
    SERVER = "server"
    NETWORK = "network"


# The host of a removed node may still be on, until the admin lifts its block.
_REMOVED_AND_BLOCKED = """nodes n JOIN node_blocks b
    ON b.name = n.name AND n.state = 'deleted' AND b.state IN ('pending', 'blocked')"""
_IS_REMOVAL = f"(f.kind = 'clean' AND f.step = '{KEEP_DISKS}' OR f.kind = 'delete' AND i.state = 'deleted')"
_IS_MADE_UP_FOR = """EXISTS (SELECT 1 FROM operations later
    WHERE later.instance_uuid = f.instance_uuid AND later.created_at > f.created_at
        AND later.state = 'done' AND later.kind IN ('clean', 'delete')
        AND (later.node_id = f.node_id OR later.kind = 'delete' AND f.kind = 'delete'))"""


def has_unremoved_domain(uuid: str) -> str:
    """Return the SQL condition that the instance `i` has left a domain behind, whose removal is not open any more.

    | the removal                                       | the domain counts until                     |
    |---------------------------------------------------|---------------------------------------------|
    | has failed                                        | a later one succeeds, or the node goes      |
    | has failed or was cancelled; the node is removed  | the node's block is lifted                  |
    | never came, as the node was removed before        | likewise                                    |
    """
    return f"""(
        EXISTS (SELECT 1 FROM operations f JOIN nodes n ON n.id = f.node_id
            WHERE f.instance_uuid = {uuid} AND f.state = 'failed' AND {_IS_REMOVAL} AND n.state <> 'deleted'
                AND NOT {_IS_MADE_UP_FOR})
        OR EXISTS (SELECT 1 FROM {_REMOVED_AND_BLOCKED} JOIN operations f ON f.node_id = n.id
            WHERE f.instance_uuid = {uuid} AND f.state IN ('failed', 'cancelled') AND {_IS_REMOVAL}
                AND NOT {_IS_MADE_UP_FOR})
        OR EXISTS (SELECT 1 FROM {_REMOVED_AND_BLOCKED}
            WHERE n.id = i.node_id AND (i.state <> 'deleted' OR i.lost_from = '{DELETED_WITHOUT_NODE}'))
    )"""


def is_gone(uuid: str) -> str:
    """Return the SQL condition that no guest of the instance `i` can run any more. `uuid` names a column.

    A lost or evacuated instance can be deleted, but its old node has an open operation until it returns or is removed.
    """
    return f"""
        COALESCE(i.state, 'deleted') = 'deleted'
        AND NOT EXISTS (SELECT 1 FROM charges c WHERE c.instance_uuid = {uuid})
        AND NOT EXISTS (SELECT 1 FROM operations o WHERE o.instance_uuid = {uuid} AND o.state IN ('pending', 'running'))
        AND NOT {has_unremoved_domain(uuid)}
    """


IS_FREE = is_gone("a.instance_uuid")
IS_SHARED = f"(a.role IN ('{Role.OLD_COPY}', '{Role.NETWORK}') OR NOT ({IS_FREE}))"
SHARERS = "FROM shared_addresses a LEFT JOIN instances i ON i.uuid = a.instance_uuid"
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
SHARE = Insert("""
    INSERT {ignore} INTO shared_addresses (network, address, instance_uuid, role)
    VALUES (:network, :address, :uuid, :role)
""")
UNSHARE = Sql("""
    DELETE FROM shared_addresses
    WHERE network = :network AND address = :address AND instance_uuid = :uuid AND role = :role
""")
SHARES = Sql(
    "SELECT network, address, role FROM shared_addresses WHERE instance_uuid = :uuid ORDER BY network, address"
)
SHARER = Sql(f"""
    SELECT a.instance_uuid AS uuid, i.namespace, i.name, i.state, a.role {SHARERS}
    WHERE a.network = :network AND a.address = :address AND a.instance_uuid <> :uuid AND a.role IN :roles
        [AND a.instance_uuid <> :original] AND {IS_SHARED}
    ORDER BY a.instance_uuid LIMIT 1
""")
UNSHARED = Sql(
    f"SELECT a.network, a.address, a.instance_uuid AS uuid, a.role {SHARERS} WHERE NOT {IS_SHARED} LIMIT :limit"
)
_OWNING: Final = (Role.DUPLICATE, Role.REPORTED, Role.OLD_COPY, Role.NEXT_BOOT, Role.FORMER)
_ANSWERING: Final = (*_OWNING, Role.FLOATING)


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
    """Return the addresses that a stored request names, its automatic ones, and those of its identity."""
    named = {Address(*held) for held in held_addresses(request)}
    for fixed in request.get("fixed_addresses", {}).values():
        if fixed.get("mac"):
            named.add(Address(EVERY_NETWORK, fixed["mac"]))
    if "identity" in request:
        named |= {Address(EVERY_NETWORK, one.mac) for one in interfaces_of(request["identity"]["uuid"], request)}
    return named


def named_by(request: InstanceRequest) -> set[Address]:
    return named_in(request.stored()) if request.fixed_addresses or request.identity else set()


def insert_chosen(target: Connection | Batch, uuid: str, request: StoredRequest) -> None:
    """Add the MAC addresses that fleet chooses for a new instance. They come from its uuid, so no one can name them."""
    macs = {Address(EVERY_NETWORK, interface.mac) for interface in interfaces_of(uuid, request)}
    for address in macs - named_in(request):
        INSERT.into(target, address._asdict(), uuid=uuid)


def reserve(conn: Connection, uuid: str, named: Iterable[Address], original: str | None = None) -> None:
    """Raise AddressTaken, or give the addresses to the instance when the transaction commits.

    It shares those of `original`, the adopted guest that it replaces.
    """
    for address in sorted(named):
        other = take(conn, uuid, address)
        if other is not None:
            if other.uuid != original:
                raise _taken(conn, address, other)
            share(conn, uuid, address, Role.DUPLICATE)
        _require_unshared(conn, uuid, address, _ANSWERING, original)


def reserve_floating(conn: Connection, uuid: str, address: Address) -> None:
    """Raise AddressTaken if the address is another instance's own.

    It has no holder. Its row exists only during this transaction, so that a create which names it has to wait.
    """
    present = holder(conn, address)
    if present is None or present.uuid != uuid:
        other = take(conn, uuid, address)
        if other is not None:
            raise _taken(conn, address, other)
        DELETE.run(conn, address._asdict(), uuid=uuid)
    _require_unshared(conn, uuid, address, _OWNING)
    share(conn, uuid, address, Role.FLOATING)


def hold(conn: Connection, uuid: str, address: Address, role: Role = Role.DUPLICATE) -> Holder | None:
    """Record an address that a guest has already. Return the other instance that holds it, if there is one."""
    other = take(conn, uuid, address)
    if other is not None:
        share(conn, uuid, address, role)
    return other


def release(conn: Connection, uuid: str, address: Address) -> None:
    """The address is no longer the instance's own."""
    DELETE.run(conn, address._asdict(), uuid=uuid)
    unshare(conn, uuid, address, Role.DUPLICATE)
    unshare(conn, uuid, address, Role.REPORTED)


def share(target: Connection | Batch, uuid: str, address: Address, role: Role) -> None:
    SHARE.into(target, address._asdict(), uuid=uuid, role=str(role))


def unshare(target: Connection | Batch, uuid: str, address: Address, role: Role) -> None:
    UNSHARE.into(target, address._asdict(), uuid=uuid, role=str(role))


def shares_of(source: Source, uuid: str) -> list[tuple[Address, Role]]:
    return [(Address(row["network"], row["address"]), Role(row["role"])) for row in SHARES.all(source, uuid=uuid)]


def shared_by(source: Source, uuid: str, role: Role) -> set[Address]:
    return {address for address, shared_as in shares_of(source, uuid) if shared_as is role}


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


def require_free(source: Source, named: Iterable[Address], original: str | None = None) -> None:
    for address in sorted(named):
        found = holder(source, address)
        if found is not None and not found.is_free and found.uuid != original:
            raise _taken(source, address, found)
        _require_unshared(source, NO_INSTANCE, address, _ANSWERING, original)


def is_free(source: Source, address: Address, *, to_float: bool = False) -> bool:
    """Whether `reserve`, or `reserve_floating`, would give the address to a new instance."""
    found = holder(source, address)
    if found is not None and not found.is_free:
        return False
    roles = [str(role) for role in (_OWNING if to_float else _ANSWERING)]
    return SHARER.first(source, **address._asdict(), uuid=NO_INSTANCE, roles=roles, original=None) is None


def holder(source: Source, address: Address) -> Holder | None:
    row = HOLDER.first(source, **address._asdict())
    return None if row is None else Holder(**row)


def remove_free(db: Database) -> bool:
    """Remove some rows of instances that are gone. Return whether there may be more."""
    rows = FREE.all(db, limit=FREED_MAX)
    shared_rows = UNSHARED.all(db, limit=FREED_MAX)

    def remove(conn: Connection) -> None:
        batch = Batch(conn)
        for row in rows:
            DELETE.into(batch, row)
        for row in shared_rows:
            UNSHARE.into(batch, row)
        batch.send()

    if rows or shared_rows:
        db.unit(remove)
    return FREED_MAX in {len(rows), len(shared_rows)}


def _require_unshared(
    source: Source, uuid: str, address: Address, roles: Collection[Role], original: str | None = None
) -> None:
    row = SHARER.first(source, **address._asdict(), uuid=uuid, roles=[str(role) for role in roles], original=original)
    if row is None:
        return
    sharer = f"instance {row['name']} ({row['uuid']}) in namespace {row['namespace']}"
    if row["role"] == Role.FLOATING:
        problem = f"{address} is a floating address of {sharer}; choose another, or remove it there with --floating"
    elif row["role"] == Role.OLD_COPY:
        problem = (
            f"{address} belongs to an old domain of {sharer}; `fleet ctl audit-domains` finds it if its node is up"
        )
    elif row["role"] in {Role.NEXT_BOOT, Role.FORMER}:
        problem = f"{address} is a former address of {sharer}, which may use it until fleet has booted it twice"
    else:
        problem = f"{address} belongs to {sharer}"
    raise AddressTaken(problem, address=address.address, instance_uuid=row["uuid"])


def _taken(source: Source, address: Address, other: Holder) -> AddressTaken:
    problem = f"{address} belongs to instance {other.name} ({other.uuid}) in namespace {other.namespace}"
    nodes = WAITING_NODES.scalars(source, uuid=other.uuid) if other.state == "deleted" else []
    if nodes:
        problem += (
            f"; it is deleted, but its guest may still run on {' and '.join(nodes)}, "
            "until that node has returned or `fleet node remove` has removed it"
        )
    elif other.state == "deleted":
        problem += (
            "; it is deleted, but its domain may be left on a node that has failed to remove it "
            "(`fleet operation list --state failed`), or on a removed node that is still blocked (`fleet node blocks`)"
        )
    elif other.state == "deleting":
        problem += "; try again when its delete has ended"
    return AddressTaken(problem, address=address.address, instance_uuid=other.uuid)
