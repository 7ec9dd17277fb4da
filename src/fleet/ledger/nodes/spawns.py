"""Requests for new nodes. Each pool has one row, so it never has two requests at once."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, to_json
from fleet.ledger.records import events
from fleet.model.access.actor import FLEET, Actor
from fleet.model.base.arch import effective_arch
from fleet.model.nodes.node import NodeState
from fleet.placement.node_pools import SLEEPY, SpawnPool

PENDING_SECONDS = 900  # after this time, a node that has failed or has no sample no longer counts as pending
ERROR_CHARACTERS_MAX = 2000

_POOL = "WHERE arch = :arch AND pool = :pool"
_OVER = "state IN ('ready', 'failed', 'cancelled') AND deadline_at <= {now}"
_SELECT = "SELECT s.*, deadline_at <= {now} AS overdue FROM node_spawns s"
LIST = Sql(f"{_SELECT} ORDER BY arch, pool")
BLOCKING = Sql(f"{_SELECT} {_POOL} AND NOT ({_OVER})")
DELETE_OVER = Sql(f"DELETE FROM node_spawns {_POOL} AND (({_OVER}) OR id = :replaces)")
DELETE_FAILED = Sql("DELETE FROM node_spawns WHERE state = 'failed'")
INSERT = Sql("""
    INSERT {ignore} INTO node_spawns (arch, pool, id, state, request, requested_at, deadline_at)
    VALUES (:arch, :pool, :id, 'requested', :request, {now}, {now} + :seconds * 1000000)
""")
CHANGE = Sql(f"""
    UPDATE node_spawns SET state = :to_state, node = :node, error = :error, deadline_at = {{now}} + :seconds * 1000000
    {_POOL} AND id = :id AND state = :state
""")
RECENT_NODES = Sql("""
    SELECT name, arch, state, registered_at FROM nodes
    WHERE state <> 'deleted' [AND sleepy_pool = :sleepy]
        AND (registered_at > {now} - :age_us OR (state <> 'active' AND updated_at > {now} - :age_us))
    ORDER BY id
""")
USED_SINCE = Sql("SELECT 1 FROM charges WHERE node_id = :node_id AND placed_at >= :since LIMIT 1")


class SpawnState(StrEnum):
    REQUESTED = "requested"
    RUNNING = "running"  # the provider is at work
    BOOTING = "booting"  # the provider has named the node, which is not active yet
    READY = "ready"
    FAILED = "failed"
    CANCELLED = "cancelled"


@dataclass(frozen=True, kw_only=True)
class Spawn:
    id: str
    arch: str
    pool: str
    state: SpawnState
    request: Mapping[str, Any]
    node: str | None
    error: str | None
    requested_at_us: int
    deadline_at_us: int
    overdue: bool


@dataclass(frozen=True, slots=True)
class RecentNode:
    name: str
    arch: str
    state: NodeState
    registered_at_us: int


def listing(db: Database) -> list[Spawn]:
    return LIST.load(Spawn, db)


def blocking(db: Database, pool: SpawnPool) -> Spawn | None:
    """Return the pool's request if it is open or has failed recently. This takes no locks."""
    return next(iter(BLOCKING.load(Spawn, db, arch=pool.arch, pool=pool.name)), None)


def recent_nodes(db: Database, pool: SpawnPool, *, dedicated: bool) -> list[RecentNode]:
    """Return the pool's nodes that were registered, or have become inactive, in the last `PENDING_SECONDS`."""
    sleepy = pool.name == SLEEPY if dedicated else None
    nodes = RECENT_NODES.load(RecentNode, db, age_us=PENDING_SECONDS * 1_000_000, sleepy=sleepy)
    return [node for node in nodes if effective_arch(node.arch) == pool.arch]


def used_since(db: Database, node_id: int, since_us: int) -> bool:
    return USED_SINCE.first(db, node_id=node_id, since=since_us) is not None


def request(db: Database, spawn_id: str, pool: SpawnPool, placement: Mapping[str, Any], *, replaces: str = "") -> None:
    """Store a request, unless the pool has a `blocking` one with another id than `replaces`."""
    values = {"id": spawn_id, "arch": pool.arch, "pool": pool.name}

    def work(conn: Connection) -> None:
        DELETE_OVER.run(conn, values, replaces=replaces)
        if INSERT.run(conn, values, request=to_json(placement), seconds=PENDING_SECONDS).rowcount:
            cause = {name: placement.get(name, 0) for name in ("namespace", "cpus", "memory_mb", "disk_gb")}
            events.record(conn, "cluster", "spawns", "node spawn requested", values | cause, by=FLEET)

    db.unit(work)


def change(db: Database, spawn: Spawn, state: SpawnState, seconds: int = 0, *, node: str = "", error: str = "") -> bool:
    """Set the state, with a deadline in `seconds`. False: the request has changed since it was read."""
    values = {"id": spawn.id, "arch": spawn.arch, "pool": spawn.pool, "node": node or spawn.node}
    values["error"] = error[:ERROR_CHARACTERS_MAX] or None

    def work(conn: Connection) -> bool:
        if not CHANGE.run(conn, values, state=spawn.state, to_state=state, seconds=seconds).rowcount:
            return False
        level = "error" if state is SpawnState.FAILED else "info"
        events.record(conn, "cluster", "spawns", f"node spawn {state}", values, level, by=FLEET)
        return True

    return db.unit(work)


def clear_failed(db: Database, *, by: Actor) -> None:
    def work(conn: Connection) -> None:
        if count := DELETE_FAILED.run(conn).rowcount:
            events.record(conn, "cluster", "spawns", "failed node spawns cleared", {"spawns": count}, by=by)

    db.unit(work)
