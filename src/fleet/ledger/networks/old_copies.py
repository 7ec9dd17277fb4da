"""Keeps back the addresses of a domain that its instance has left behind, and that may still run (docs/adr/0025).

A node that was blocked in Ceph, or that has returned after its removal, can have such a domain. Until the domain is
removed, the instance's own rows count (`addresses.is_gone`). Two cases need rows of the role `old_copy`: the instance
leaves a network meanwhile, or the node reports a domain that no operation is to remove.
"""

import json
from collections.abc import Collection

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.networks import addresses
from fleet.ledger.networks.addresses import Address, Role, has_unremoved_domain
from fleet.model.operations.operation import KEEP_DISKS

AWAITS_REMOVAL = Sql(f"""
    SELECT i.uuid FROM instances i WHERE i.uuid IN :uuids AND ({has_unremoved_domain("i.uuid")} OR EXISTS (
        SELECT 1 FROM operations o WHERE o.instance_uuid = i.uuid AND o.state IN ('pending', 'running')
            AND (o.kind = 'clean' AND o.step = '{KEEP_DISKS}' OR o.kind = 'delete' AND i.state = 'deleted')))
""")
DIFFERENCES = Sql("SELECT domain_differences FROM nodes WHERE state <> 'deleted' AND LENGTH(domain_differences) > 2")
DELETED = Sql("""
    SELECT uuid, JSON_REMOVE(request, '$.user_data', '$.ssh_keys', '$.metadata') AS request FROM instances
    WHERE uuid IN :uuids AND state = 'deleted' ORDER BY uuid
""")
HELD = Sql(f"SELECT instance_uuid, network, address FROM shared_addresses WHERE role = '{Role.OLD_COPY}'")
_STRAY_KINDS = frozenset({"no_charge", "charged_elsewhere"})


def listing(source: Source) -> set[tuple[str, Address]]:
    """Return each held address, after the uuid of its instance."""
    return {(row["instance_uuid"], Address(row["network"], row["address"])) for row in HELD.all(source)}


def may_run(source: Source, uuid: str) -> bool:
    return bool(AWAITS_REMOVAL.scalar(source, uuids=[uuid])) or uuid in reported(source)


def take_over(conn: Connection, uuid: str, left: Collection[Address]) -> None:
    """Keep the addresses that an instance leaves. Its old copy has only the first that it has left on each network."""
    kept_on = {address.network for address in addresses.shared_by(conn, uuid, Role.OLD_COPY)}
    for address in sorted(left):
        if address.network not in kept_on:
            addresses.share(conn, uuid, address, Role.OLD_COPY)


def renew(db: Database) -> None:
    """Hold the addresses of deleted instances whose domain a node reports, and free those of domains that are gone."""
    held = listing(db)
    holders = {uuid for uuid, _ in held}
    awaited = AWAITS_REMOVAL.scalars(db, uuids=holders) if holders else []
    strays = reported(db)
    gone = {(uuid, address) for uuid, address in held if uuid not in strays and uuid not in awaited}
    found = set()
    for row in DELETED.all(db, uuids=strays) if strays else ():
        found |= {(row["uuid"], address) for address in addresses.named_in(json.loads(row["request"]))}

    def work(conn: Connection) -> None:
        for uuid, address in sorted(gone):
            addresses.unshare(conn, uuid, address, Role.OLD_COPY)
        for uuid, address in sorted(found - held):
            addresses.share(conn, uuid, address, Role.OLD_COPY)

    if gone or found - held:
        db.unit(work)


def reported(source: Source) -> set[str]:
    """Return the uuids of the domains that are on a node without their charge."""
    by_node = map(json.loads, DIFFERENCES.scalars(source))
    return {uuid for differences in by_node for uuid, kind in differences.items() if kind in _STRAY_KINDS}
