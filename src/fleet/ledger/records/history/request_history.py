"""Past requests and instances, for back-tests. Pages keep each read short."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql

PAGE_ROWS: Final = 1000

# An instance without a charge holds nothing. Its last change is its delete, or the failure that released it.
_ENDS_AT = """CASE WHEN NOT EXISTS (SELECT 1 FROM charges c WHERE c.instance_uuid = i.uuid) THEN i.updated_at END
    AS ends_at"""
# Only a delete behind a copy has parameters. It can fail and leave its guest running.
_STOPS_AT = """(SELECT MIN(o.created_at) FROM operations o WHERE o.instance_uuid = i.uuid AND o.kind = 'delete'
    AND (o.params IS NULL OR o.state = 'done')) AS stops_at"""
# The task that makes room has the uuid of its instance.
_TOOK_HELD_ROOM = """CASE WHEN EXISTS (SELECT 1 FROM tasks t WHERE t.id = d.instance_uuid) THEN NOT EXISTS (
    SELECT 1 FROM decisions e WHERE e.instance_uuid = d.instance_uuid AND e.code = '' AND e.created_at < d.created_at
) ELSE 0 END AS took_held_room"""
_IS_REQUEST = "d.reason IN ('create', 'fork') AND d.created_at >= :since_us"
ANY = Sql(f"SELECT 1 FROM decisions d WHERE {_IS_REQUEST} LIMIT 1")
DECISIONS = Sql(f"""
    SELECT d.id, d.instance_uuid, d.created_at, d.reason, d.code, d.seed, d.request AS request_json,
        CASE WHEN d.code <> '' THEN d.changes END AS changes, i.node_id IS NOT NULL AS was_admitted,
        {_TOOK_HELD_ROOM}, {_STOPS_AT}, {_ENDS_AT}
    FROM decisions d LEFT JOIN instances i ON i.uuid = d.instance_uuid
    WHERE {_IS_REQUEST} AND d.created_at <= :at AND (d.created_at < :at OR d.id < :id)
    ORDER BY d.created_at DESC, d.id DESC LIMIT :limit
""")
INSTANCES = Sql(f"""
    SELECT i.uuid, i.namespace, i.cpus, i.memory_mb, i.disk_gb, i.created_at, i.request AS request_json,
        COALESCE(n.name, '') AS node, {_ENDS_AT}
    FROM instances i LEFT JOIN nodes n ON n.id = i.node_id
    WHERE i.uuid > :after AND i.node_id IS NOT NULL AND (i.state <> 'deleted' OR i.updated_at >= :since_us)
        AND (i.created_at < :since_us OR i.origin <> 'created')
    ORDER BY i.uuid LIMIT :limit
""")
LATER_CHANGES = Sql("""
    SELECT reason, COUNT(DISTINCT instance_uuid) AS instances FROM decisions
    WHERE created_at >= :since_us AND outcome = 'placed' AND reason IN ('resize', 'migrate', 'evacuate') GROUP BY reason
""")
CLAIMANTS = Sql("SELECT DISTINCT namespace FROM namespace_claims WHERE expires_at > :since_us")
NEW_NODES = Sql("SELECT name FROM nodes WHERE state <> 'deleted' AND registered_at > :since_us ORDER BY name")
REMOVED_NODES = Sql("SELECT name FROM nodes WHERE state = 'deleted' AND updated_at > :since_us ORDER BY name")


@dataclass(frozen=True, slots=True, kw_only=True)
class PastDecision:
    id: str
    instance_uuid: str
    created_at_us: int
    reason: str
    code: str  # empty if it placed the instance
    seed: int
    request_json: str
    changes: bytes  # only of a refusal
    was_admitted: bool  # by this decision or a later one
    took_held_room: bool  # its request names the instance, as that of a redirect does
    stops_at_us: int | None  # when its delete was requested
    ends_at_us: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class PastInstance:
    uuid: str
    namespace: str
    cpus: int
    memory_mb: int
    disk_gb: int
    created_at_us: int
    request_json: str
    node: str  # the last one
    ends_at_us: int | None


def has_requests(db: Database, since_us: int) -> bool:
    return ANY.first(db, since_us=since_us) is not None


def decisions_newest_first(db: Database, since_us: int, until_us: int) -> Iterator[PastDecision]:
    """Yield the decisions about creates and forks."""
    at_us = until_us + 1
    last_id = ""
    while page := DECISIONS.load(PastDecision, db, since_us=since_us, at=at_us, id=last_id, limit=PAGE_ROWS):
        yield from page
        at_us = page[-1].created_at_us
        last_id = page[-1].id


def instances_without_request(db: Database, since_us: int) -> Iterator[PastInstance]:
    """Yield the instances that held capacity since then, and are older or were not made by a create."""
    after = ""
    while page := INSTANCES.load(PastInstance, db, since_us=since_us, after=after, limit=PAGE_ROWS):
        yield from (instance for instance in page if instance.ends_at_us is None or instance.ends_at_us >= since_us)
        after = page[-1].uuid


def later_changes(db: Database, since_us: int) -> dict[str, int]:
    """Return how many instances were resized, migrated or evacuated."""
    return {row["reason"]: int(row["instances"]) for row in LATER_CHANGES.all(db, since_us=since_us)}


def claimants(db: Database, since_us: int) -> set[str]:
    return set(CLAIMANTS.scalars(db, since_us=since_us))


def new_nodes(db: Database, since_us: int) -> list[str]:
    return NEW_NODES.scalars(db, since_us=since_us)


def removed_nodes(db: Database, since_us: int) -> list[str]:
    return REMOVED_NODES.scalars(db, since_us=since_us)
