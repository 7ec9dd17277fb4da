"""The records of migrations and evacuations. Their charges are handled in `capacity/moves.py`.

A separate `clean` operation removes the leftovers, so that the guest never waits for the node that it has left.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from sqlalchemy import Connection

from fleet.ledger.capacity import charges
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import supplies
from fleet.ledger.records import events
from fleet.model.capacity.supply import Holding
from fleet.model.disks import DEFAULT_POOL
from fleet.model.operations.operation import LeasedOperation
from fleet.model.operations.operation_params import MigrationParams
from fleet.model.storage import storage_pools

RESERVATION = Sql("""
    SELECT incoming.namespace, own.node_id AS source, incoming.node_id AS destination,
        COALESCE(here.storage <> '' AND here.storage = there.storage, 0) AS shares_default,
        own.disk_gb AS default_gb, own.holdings AS source_holdings, incoming.holdings AS destination_holdings,
        o.uuid AS holder
    FROM charges incoming JOIN charges own ON own.instance_uuid = incoming.instance_uuid AND own.role = 'primary'
    LEFT JOIN scheduler_node_capacity here ON here.node_id = own.node_id
    LEFT JOIN scheduler_node_capacity there ON there.node_id = incoming.node_id
    LEFT JOIN operations o ON o.uuid = incoming.operation_uuid AND o.finished_at IS NULL
    WHERE incoming.instance_uuid = :instance AND incoming.role = 'incoming'
""")
STORAGE = Sql("SELECT storage FROM scheduler_node_capacity WHERE node_id = :node_id")
SENT_BEFORE = Sql("""
    SELECT COUNT(*) FROM operations mine JOIN operations o ON o.node_id = mine.node_id AND o.state = 'running'
    WHERE mine.uuid = :uuid AND o.kind = 'migrate' AND o.step = 'copy'
        AND (o.created_at < mine.created_at OR (o.created_at = mine.created_at AND o.uuid < mine.uuid))
""")
_MAX_PAUSE = MigrationParams.path("max_pause_seconds")
_PEAK_THROTTLE = MigrationParams.path("peak_throttle_percent")
REQUEST_FINISH = Sql(f"""
    UPDATE operations SET params = JSON_SET(COALESCE(params, JSON_OBJECT()), '{_MAX_PAUSE}', :seconds)
    WHERE uuid = :uuid AND finished_at IS NULL AND step <> 'cancel'
""")
NOTE_THROTTLE = Sql(f"""
    UPDATE operations SET params = JSON_SET(COALESCE(params, JSON_OBJECT()), '{_PEAK_THROTTLE}', :percent)
    WHERE uuid = :uuid AND kind = 'migrate'
        AND COALESCE(CAST(JSON_EXTRACT(params, '{_PEAK_THROTTLE}') AS INTEGER), 0) < :percent
""")
DURATIONS = Sql("""
    SELECT i.memory_mb, o.finished_at - o.created_at AS took_us
    FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
    WHERE o.state = 'done' AND o.next_attempt_at > {now} - 30 * 86400000000 AND o.kind = 'migrate'
        [AND o.node_id IN :nodes]
    ORDER BY o.next_attempt_at DESC LIMIT 100
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class Reservation:
    """The second charge of an instance that is moving."""

    instance_uuid: str
    namespace: str
    source: int
    destination: int
    source_pools: frozenset[str]
    destination_pools: frozenset[str]  # more than the source's, if an evacuation restores a disk that was removed
    shared_pools: frozenset[str]  # in these, both nodes see the same files
    holder: str | None  # the uuid of the migration or evacuation; None: it has none that is open
    has_only_home_in_default: bool = False  # all its data is in other pools

    @property
    def shares_all(self) -> bool:
        """Whether the move copies no disk."""
        with_disks = self.source_pools - {DEFAULT_POOL} if self.has_only_home_in_default else self.source_pools
        return self.shared_pools >= with_disks

    def pools_on(self, node_id: int) -> frozenset[str]:
        return self.source_pools if node_id == self.source else self.destination_pools


def sent_before(db: Database, leased: LeasedOperation) -> int:
    """Count the older migrations that are copying a guest from the same node."""
    return int(SENT_BEFORE.scalar(db, uuid=leased.uuid))


def request_finish(db: Database, uuid: str, max_pause_seconds: int, event: events.Event) -> bool:
    """False: the migration has ended, or is being cancelled."""

    def write(conn: Connection) -> bool:
        if not REQUEST_FINISH.run(conn, uuid=uuid, seconds=max_pause_seconds).rowcount:
            return False
        event.write(conn)
        return True

    return db.unit(write)


def note_throttle(db: Database, leased: LeasedOperation, percent: int) -> None:
    """Keep the highest throttle, because the progress is cleared at the end."""
    if percent > MigrationParams.of(leased.params).peak_throttle_percent:
        db.unit(lambda conn: NOTE_THROTTLE.run(conn, uuid=leased.uuid, percent=percent))


def durations(db: Database, node_ids: Collection[int] | None = None) -> list[tuple[int, float]]:
    """Return the guest's memory and the seconds of the latest successful migrations, optionally to the given nodes."""
    return [(row["memory_mb"], row["took_us"] / 1e6) for row in DURATIONS.all(db, nodes=node_ids)]


def reservation(db: Database, instance_uuid: str) -> Reservation | None:
    """None: the instance is not moving."""
    row = RESERVATION.first(db, instance=instance_uuid)
    if row is None:
        return None
    on_source = charges.holdings_of(row["source_holdings"])
    on_destination = charges.holdings_of(row["destination_holdings"])
    shared_pools = storage_pools.shared_pools(on_source, on_destination)
    if row["shares_default"]:
        shared_pools |= {DEFAULT_POOL}
    return Reservation(
        instance_uuid=instance_uuid,
        namespace=row["namespace"],
        source=row["source"],
        destination=row["destination"],
        source_pools=_pools_of(on_source),
        destination_pools=_pools_of(on_destination),
        shared_pools=shared_pools,
        holder=row["holder"],
        has_only_home_in_default=not row["default_gb"] and len(_pools_of(on_source)) > 1,
    )


def _pools_of(holdings: Sequence[Holding]) -> frozenset[str]:
    further = (storage_pools.pool_of(holding.name) for holding in holdings)
    return frozenset([DEFAULT_POOL, *filter(None, further)])


def storages_of(db: Database, node_id: int) -> dict[str, str]:
    """Return the storage of each shared pool of a node, online or not."""
    storages = {DEFAULT_POOL: next(iter(STORAGE.scalars(db, node_id=node_id)), "")}
    for supply in supplies.of_nodes(db, [node_id]).get(node_id, ()):
        if pool := storage_pools.pool_of(supply.name):
            storages[pool] = storage_pools.storage_of(supply)
    return {pool: storage for pool, storage in storages.items() if storage}


def pools_seen(db: Database, instance_uuid: str, node_id: int) -> frozenset[str]:
    """Return a node's pools on the shared storages that hold the instance's disks, whatever it calls those pools."""
    primary = next((charge for charge in charges.of_instance(db, instance_uuid) if charge.role == "primary"), None)
    if primary is None:
        return frozenset()
    at_home = storages_of(db, primary.node_id)
    used = {at_home.get(pool) for pool in _pools_of(primary.holdings)}
    return frozenset(pool for pool, storage in storages_of(db, node_id).items() if storage in used)
