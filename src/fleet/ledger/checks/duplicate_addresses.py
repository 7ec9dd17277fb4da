"""Finds the addresses that several instances have. Only a floating address may be shared, and only as such.

An adopted guest and the instance that has replaced it count as one, because only one of them may run.
"""

import json
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Record, Sql
from fleet.ledger.networks import addresses, old_copies
from fleet.ledger.networks.addresses import EVERY_NETWORK, Address, Role, is_gone
from fleet.model.lifecycle import InstanceState, Origin
from fleet.model.networks.address_dependencies import floating_addresses

ROWS_PER_READ: Final = 500


def _is_successor(uuid: str, adopted_uuid: str) -> str:
    return f"""EXISTS (SELECT 1 FROM instances i JOIN instances old ON old.uuid = i.identity_uuid
        WHERE i.uuid = {uuid} AND old.uuid = {adopted_uuid} AND old.origin = 'adopted')"""


_HAS_OLD_COPY = f"i.uuid IN (SELECT instance_uuid FROM shared_addresses WHERE role = '{Role.OLD_COPY}')"
INSTANCES = Sql(f"""
    SELECT i.uuid, i.namespace, i.name, i.state, i.origin, i.guest, i.identity_uuid,
        JSON_REMOVE(i.request, '$.user_data', '$.ssh_keys', '$.metadata') AS request
    FROM instances i WHERE i.uuid > :after [AND i.uuid IN :uuids]
        AND (NOT ({is_gone("i.uuid")}) OR {_HAS_OLD_COPY})
    ORDER BY i.uuid LIMIT :limit
""")
SUSPECTS = Sql(f"""
    SELECT s.instance_uuid AS sharer, a.instance_uuid AS holder FROM shared_addresses s
    LEFT JOIN instance_addresses a ON a.network = s.network AND a.address = s.address
    WHERE (s.role IN ('{Role.DUPLICATE}', '{Role.OLD_COPY}') OR (s.role = '{Role.FLOATING}' AND a.address IS NOT NULL))
        AND NOT {_is_successor("s.instance_uuid", "a.instance_uuid")}
        AND NOT {_is_successor("a.instance_uuid", "s.instance_uuid")}
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class Claimant:
    uuid: str
    namespace: str
    name: str
    state: str

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name} ({self.uuid}, {self.state})"


@dataclass(frozen=True, slots=True, kw_only=True)
class DuplicateAddress:
    network: str  # empty for a MAC address
    address: str
    instances: Sequence[Claimant]

    @property
    def remedy(self) -> str:
        if any(instance.state == InstanceState.DELETED for instance in self.instances):
            return "the deleted instance may still have a domain, which `fleet ctl audit-domains` finds"
        if self.network == EVERY_NETWORK:
            return "on one network they disturb each other, so replace one of them with a fork"
        return "no further guest gets it; give one of them another address with `fleet instance update --network`"

    def __str__(self) -> str:
        return f"{' and '.join(map(str, self.instances))} have {Address(self.network, self.address)}"


def recomputed(db: Database) -> list[DuplicateAddress]:
    """Compare all instances. This does not depend on the rows that reserve their addresses."""
    return _among(db, None)


def known(db: Database) -> list[DuplicateAddress]:
    """Compare only the instances whose rows have collided. In a sound ledger, that is one small query."""
    suspects = {uuid for row in SUSPECTS.all(db) for uuid in (row["sharer"], row["holder"]) if uuid}
    return _among(db, suspects) if suspects else []


def _among(db: Database, uuids: Collection[str] | None) -> list[DuplicateAddress]:
    owners: dict[Address, set[Claimant]] = defaultdict(set)
    floaters: dict[Address, set[Claimant]] = defaultdict(set)
    of_old_copy: dict[str, set[Address]] = defaultdict(set)
    identity_of: dict[str, str | None] = {}
    adopted = set()
    for uuid, address in old_copies.listing(db):
        of_old_copy[uuid].add(address)
    for row in _instances(db, uuids):
        instance = Claimant(uuid=row["uuid"], namespace=row["namespace"], name=row["name"], state=row["state"])
        identity_of[instance.uuid] = row["identity_uuid"]
        if row["origin"] == Origin.ADOPTED:
            adopted.add(instance.uuid)
        request = json.loads(row["request"])
        macs = json.loads(row["guest"] or "{}").get("macs", ())
        own = addresses.named_in(request) | {Address(EVERY_NETWORK, mac) for mac in macs}
        for address in own | of_old_copy.get(instance.uuid, set()):
            owners[address].add(instance)
        for floating in floating_addresses(request):
            floaters[Address(*floating)].add(instance)

    found = []
    for address in sorted(owners):
        claimants = owners[address] | floaters.get(address, set())
        replaced = adopted & {identity_of[claimant.uuid] for claimant in claimants}
        claimants = {claimant for claimant in claimants if claimant.uuid not in replaced}
        if len(claimants) > 1:
            instances = sorted(claimants, key=str)
            found.append(DuplicateAddress(network=address.network, address=address.address, instances=instances))
    return found


def _instances(db: Database, uuids: Collection[str] | None) -> Iterator[Record]:
    after = ""
    has_more = True
    while has_more:
        rows = INSTANCES.all(db, uuids=uuids, after=after, limit=ROWS_PER_READ)
        for row in rows:
            after = row["uuid"]
            yield row
        has_more = len(rows) == ROWS_PER_READ
