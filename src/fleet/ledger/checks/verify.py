"""`verify-ledger`: recomputes every counter from the charges and lists the differences. It takes no locks."""

import json
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass

from sqlalchemy import Connection

from fleet.ledger.capacity import charges, storages
from fleet.ledger.checks import expected_holdings, expected_totals
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, each
from fleet.ledger.nodes import node_rows, supplies
from fleet.ledger.quotas import quota_counters
from fleet.ledger.records.instances import ROOT_POOL, move_of, rescue_of
from fleet.model.capacity.resources import CELL_MEMORY, CELL_RESERVE, DIMENSIONS, POOL_PREFIX
from fleet.model.disks import DEFAULT_POOL, disks_from_json, gb_by_pool, with_root
from fleet.model.hardware.gpu_inventory import GPUS, is_gpu, profile_of
from fleet.model.storage.storage_pools import pool_of

WITHOUT_INSTANCE = Sql("""
    SELECT ch.*, COALESCE(i.state, 'absent') AS problem
    FROM charges ch LEFT JOIN instances i ON i.uuid = ch.instance_uuid
    WHERE i.uuid IS NULL OR i.state = 'deleted' ORDER BY ch.id
""")
HALF_A_MOVE = Sql(f"""
    SELECT ch.*, 'its other charge is absent' AS problem FROM charges ch
    LEFT JOIN charges other ON other.instance_uuid = ch.instance_uuid AND other.role <> ch.role
    WHERE other.id IS NULL AND (ch.role = 'incoming' OR {each("ch.ahead_# <> 0", joiner=" OR ")}) ORDER BY ch.id
""")
WITHOUT_NODE = Sql("""
    SELECT ch.*, 'removed' AS problem FROM charges ch LEFT JOIN nodes n ON n.id = ch.node_id
    WHERE n.id IS NULL OR n.state = 'deleted' ORDER BY ch.id
""")
# A failed create has no charge, also while it is being deleted.
UNCHARGED = Sql("""
    SELECT i.uuid, i.node_id FROM instances i LEFT JOIN charges ch ON ch.instance_uuid = i.uuid AND ch.role = 'primary'
    WHERE ch.id IS NULL AND i.node_id IS NOT NULL AND i.state NOT IN ('deleting', 'deleted', 'error', 'lost')
    ORDER BY i.uuid
""")
CHARGED_ELSEWHERE = Sql("""
    SELECT i.uuid, i.node_id, ch.node_id AS charged_node_id FROM instances i
    JOIN charges ch ON ch.instance_uuid = i.uuid AND ch.role = 'primary'
    WHERE i.state <> 'deleted' AND (i.node_id IS NULL OR i.node_id <> ch.node_id) ORDER BY i.uuid
""")
USING_POOLS = Sql(f"""
    SELECT i.uuid, i.disk_gb, {ROOT_POOL} AS pool, JSON_EXTRACT(i.request, '$.data_disks') AS data_disks,
        i.disk_move, i.rescue, ch.disk_gb AS charged_gb, ch.holdings
    FROM charges ch JOIN instances i ON i.uuid = ch.instance_uuid
    WHERE ch.role = 'primary'
        AND (JSON_EXTRACT(i.request, '$.data_disks') IS NOT NULL OR JSON_EXTRACT(i.request, '$.pool') IS NOT NULL
            OR INSTR(ch.holdings, '{POOL_PREFIX}') > 0)
    ORDER BY i.uuid
""")
COUNTERS = Sql(f"SELECT n.name, {node_rows.COUNTERS} FROM {node_rows.TABLES} ORDER BY n.id")
# A guest may be inside the reserve of its cell, so only the whole cell is a limit.
SUPPLIES_OVER = Sql(f"""
    SELECT n.name AS node, o.* FROM (
        SELECT r.node_id, r.name, r.part, COALESCE(s.used, r.used) AS used, r.total + COALESCE(kept.total, 0) AS total
        FROM node_resources r {supplies.WITH_SHARED}
        LEFT JOIN node_resources kept ON r.name = '{CELL_MEMORY}'
            AND kept.node_id = r.node_id AND kept.name = '{CELL_RESERVE}' AND kept.part = r.part) o
    JOIN nodes n ON n.id = o.node_id WHERE o.used > o.total ORDER BY o.node_id, o.name, o.part
""")


@dataclass(frozen=True, slots=True)
class Difference:
    row: str
    figure: str
    stored: int | str
    recomputed: int | str


@dataclass(frozen=True, slots=True)
class OverLimit:
    """Use above a limit, after an unguarded write or a lowered limit. This is not an error of the ledger."""

    node: str
    dimension: str
    used: int
    limit: int


@dataclass(frozen=True, slots=True)
class Verification:
    differences: tuple[Difference, ...]
    over_limit: tuple[OverLimit, ...]


def verify(db: Database) -> Verification:
    with db.read() as conn:
        # Without one snapshot of all tables, a commit between two reads would look like a difference.
        if db.is_sqlite:
            conn.exec_driver_sql("BEGIN")
        else:
            conn.exec_driver_sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            conn.exec_driver_sql("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")
        try:
            return Verification(tuple(_differences(conn)), tuple(_over_limit(conn)))
        finally:
            if not conn.invalidated:  # a second error would hide the first
                conn.exec_driver_sql("ROLLBACK")


def _differences(conn: Connection) -> Iterator[Difference]:
    counters = {f"node {node_id}": figures for node_id, figures in expected_totals.nodes(conn).items()}
    counters |= {f"claim {uuid}": figures for uuid, figures in expected_totals.claims(conn).items()}
    counters |= {f"storage {name}": figures for name, figures in storages.figures(conn).items()}
    counters |= {f"quota {name}": figures for name, figures in quota_counters.figures(conn).items()}
    counters["cluster"] = expected_totals.cluster(conn)
    for name, figures in counters.items():
        for figure, values in expected_totals.wrong(figures).items():
            yield Difference(name, figure, *values)
    for key, values in expected_holdings.differences(conn).items():
        yield Difference(expected_holdings.row_name(key), expected_holdings.counter_name(key), *values)
    for figure, statement in (("instance", WITHOUT_INSTANCE), ("move", HALF_A_MOVE), ("node", WITHOUT_NODE)):
        for row in statement.run(conn):
            yield Difference(f"charge {row.instance_uuid}", figure, f"{row.role} on node {row.node_id}", row.problem)
    for row in UNCHARGED.run(conn):
        yield Difference(f"instance {row.uuid}", "charge", "absent", f"node {row.node_id}")
    for row in CHARGED_ELSEWHERE.run(conn):
        yield Difference(f"instance {row.uuid}", "node_id", str(row.node_id), f"charged to {row.charged_node_id}")
    yield from _disk_differences(conn)


def _disk_differences(conn: Connection) -> Iterator[Difference]:
    for row in USING_POOLS.run(conn):
        data_disks = disks_from_json(json.loads(row.data_disks or "[]"))
        disks = with_root(row.disk_gb, data_disks, row.pool)
        listed = gb_by_pool(disks)
        move = move_of(row.disk_move)
        with_spare = gb_by_pool(move.with_spare(disks)) if move else listed
        rescue = rescue_of(row.rescue)
        with_rescue = gb_by_pool(rescue.charged(disks)) if rescue else listed
        charged = Counter({DEFAULT_POOL: row.charged_gb})
        for holding in charges.holdings_of(row.holdings):
            pool = pool_of(holding.name)
            if pool is not None:
                charged[pool] += holding.amount
        for name in sorted({*listed, *charged}):
            if charged[name] not in {listed[name], with_spare[name], with_rescue[name]}:
                yield Difference(f"charge {row.uuid}", f"GiB in pool {name}", charged[name], listed[name])


def _over_limit(conn: Connection) -> Iterator[OverLimit]:
    for row in COUNTERS.all(conn):
        for name in DIMENSIONS:
            used = row[f"used_{name}"]
            limit = row[f"limit_{name}"]
            if limit is not None and used > limit:
                yield OverLimit(row["name"], name, used, limit)
    for supply in SUPPLIES_OVER.run(conn).all():
        if pool_of(supply.name) and not _holds(conn, supply.node_id, supply.name):
            continue  # all use of this shared pool is that of other nodes, which have their own limits
        name = f"{GPUS} {profile_of(supply.name)}" if is_gpu(supply.name) else f"{supply.name} {supply.part}"
        yield OverLimit(supply.node, name.strip(), supply.used, supply.total)


def _holds(conn: Connection, node_id: int, resource: str) -> bool:
    held = charges.with_holdings(conn, node_id)
    return any(holding.name == resource for charge in held for holding in charge.holdings)
