"""Adds the addresses that no create has reserved: those of adopted and rebuilt guests.

Such a guest has its address already, so a duplicate can only be reported, and kept from any third instance.
What the guest relies on is added too (`networks/address_dependencies.py`). The progress is in `addresses_listed`:

| value       | meaning                                                                                      |
|-------------|----------------------------------------------------------------------------------------------|
| `no`        | the default; set again when the node reports on the guest, or a revision needs further rows  |
| `duplicate` | another instance has one of them, and an event says so; tried again, as that one may be gone |
| `yes`       | each address has its row, or is shared between an adopted guest and its successor            |
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.networks import address_dependencies, addresses, members, records
from fleet.ledger.networks.addresses import EVERY_NETWORK, Address, Holder, Role
from fleet.ledger.records import events
from fleet.model.access.actor import FLEET
from fleet.model.instances.stored_request import StoredRequest

DUPLICATE: Final = "two instances have the same address"
INSTANCES_PER_TRANSACTION: Final = 50
TRANSACTIONS_MAX: Final = 10_000

# A simulated guest has no report, and so no addresses but those of its request.
UNLISTED = Sql("""
    SELECT uuid, namespace, name, origin = 'adopted' AS adopted, guest AS facts, addresses_listed AS listed, updated_at,
        node_id, JSON_REMOVE(request, '$.user_data', '$.ssh_keys', '$.metadata') AS request
    FROM instances
    WHERE state <> 'deleted' AND addresses_listed <> 'yes'
        AND (guest IS NOT NULL OR origin <> 'created') AND uuid > :after
    ORDER BY uuid LIMIT :limit
""")
ARE_ONE_MACHINE = Sql("""
    SELECT 1 FROM instances i JOIN instances old ON old.uuid = i.identity_uuid AND old.origin = 'adopted'
    WHERE i.uuid IN :uuids AND old.uuid IN :uuids
""")
MARK = Sql("UPDATE instances SET addresses_listed = :listed WHERE uuid = :uuid AND updated_at = :as_of_us")


@dataclass(frozen=True, slots=True, kw_only=True)
class Unlisted:
    uuid: str
    namespace: str
    name: str
    node_id: int | None
    adopted: bool
    request: StoredRequest
    facts: Mapping[str, Any]
    listed: str
    updated_at_us: int


@dataclass(frozen=True, slots=True)
class Duplicate:
    address: Address
    holder: Holder
    instance: Unlisted

    def __str__(self) -> str:
        both = (f"{one.namespace}/{one.name} ({one.uuid})" for one in (self.holder, self.instance))
        return f"{' and '.join(both)} both have {self.address}"


def complete(db: Database, transactions_max: int = TRANSACTIONS_MAX) -> list[Duplicate]:
    """Add the missing rows, and return the addresses that two instances have."""
    duplicates = []
    after = ""
    for _ in range(transactions_max):
        page = UNLISTED.load(Unlisted, db, after=after, limit=INSTANCES_PER_TRANSACTION)
        if page:
            _hold_reported(db, page)
            duplicates += db.unit(partial(_add, page))
            after = page[-1].uuid
        if len(page) < INSTANCES_PER_TRANSACTION:
            break
    return duplicates


def _hold_reported(db: Database, instances: Sequence[Unlisted]) -> None:
    """The end of an operation, such as a wake-up, stores addresses too. The node does not report those again."""
    reporting = [instance for instance in instances if instance.facts and instance.facts.get("addresses")]
    if reporting and any(network.range for network in records.load(db).values()):
        for instance in reporting:
            if instance.node_id is not None:
                members.follow_report(db, instance.uuid, instance.node_id)


def _add(instances: Sequence[Unlisted], conn: Connection) -> list[Duplicate]:
    duplicates = []
    marks = {}
    ranges = address_dependencies.Ranges(records.load(conn))
    for instance in instances:
        macs = instance.facts.get("macs", ())
        wanted = addresses.named_in(instance.request) | {Address(EVERY_NETWORK, mac) for mac in macs}
        marks[instance.uuid] = "yes"
        address_dependencies.hold(conn, instance.uuid, instance.request, ranges)
        for address in sorted(wanted):
            holder = addresses.hold(conn, instance.uuid, address)
            if holder is None:
                if instance.listed == "duplicate" or instance.adopted or "identity" in instance.request:
                    addresses.unshare(conn, instance.uuid, address, Role.DUPLICATE)
                continue
            if ARE_ONE_MACHINE.first(conn, uuids=[instance.uuid, holder.uuid]):
                continue
            marks[instance.uuid] = "duplicate"
            duplicates.append(Duplicate(address, holder, instance))
            if instance.listed != "duplicate":
                payload = {**address._asdict(), "instances": [holder.uuid, instance.uuid]}
                events.record(conn, "cluster", "cluster", DUPLICATE, payload, "warning", by=FLEET)
    for instance in instances:
        MARK.run(conn, uuid=instance.uuid, listed=marks[instance.uuid], as_of_us=instance.updated_at_us)
    return duplicates
