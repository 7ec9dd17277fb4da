"""The latest load of nodes and of their guests.

The guests' figures of a node are one blob. It is written every minute and seldom read, so the reader checks it.
"""

import json
import zlib
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import Any, Final, NamedTuple

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.excerpt import Excerpt
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.db.statements import Sql, each
from fleet.ledger.records import events, reached
from fleet.model.access.actor import FLEET
from fleet.model.access.reach import Reach
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.nodes import pressure
from fleet.model.nodes.load import GUEST_FRACTIONS, GuestLoad, NodeLoad, reported_figures
from fleet.model.nodes.sample import SampleIn

GUEST_LOADS_BYTES_MAX: Final = 512 * 1024  # enough for 4,000 guests
NODES_PER_READ: Final = 200
PRESSURE_BEGAN: Final = "node under pressure"

_TABLES = "nodes n JOIN node_metrics m ON m.node_id = n.id"
_FRESH = "m.guest_loads IS NOT NULL AND m.guest_loads_at > {now} - :age_us"
NODES = Sql(f"""
    SELECT n.name, m.metrics, m.sample_at FROM {_TABLES} WHERE m.sample_at > {{now}} - :age_us [AND n.name IN :names]
""")
# The search for the name is cheaper than parsing each sample.
_FLAGGED = each(
    "(INSTR(metrics, '#') > 0 AND JSON_EXTRACT(metrics, '$.#') IS NOT NULL)", pressure.FLAGS.values(), " OR "
)
ANY_PRESSED = Sql(f"SELECT 1 FROM node_metrics WHERE sample_at > {{now}} - :age_us AND ({_FLAGGED}) LIMIT 1")
PRESSED = Sql(f"""
    SELECT n.name, m.metrics, COUNT(*) OVER () AS total FROM {_TABLES}
    WHERE n.state NOT IN ('missing', 'deleted') AND ({_FLAGGED}) ORDER BY n.name LIMIT :limit
""")
ALL_IDS = Sql("SELECT node_id FROM node_metrics")
NAMED_ID = Sql("SELECT id FROM nodes WHERE name = :node")
REACHED_IDS = Sql(
    f"SELECT DISTINCT node_id FROM instances WHERE state = 'running' {reached.within('namespace', 'uuid')}"
)
HOST_IDS = Sql("""
    SELECT DISTINCT node_id FROM instances FORCE INDEX (PRIMARY) WHERE uuid IN :uuids AND state = 'running'
""")
BLOBS = Sql(f"SELECT n.id, n.name, m.guest_loads FROM {_TABLES} WHERE n.id IN :nodes AND {_FRESH}")
RUNNING = Sql(f"""
    SELECT JSON_ARRAY(node_id, uuid, name, namespace, cpus) FROM instances
    WHERE node_id IN :nodes AND state = 'running' AND (:namespace IS NULL OR namespace = :namespace)
        {reached.has_tag("uuid")}
""")


class LoadedNode(NamedTuple):
    load: NodeLoad
    causes: tuple[str, ...]  # of its pressure
    sample_at_us: int


class PressedNode(NamedTuple):
    name: str
    causes: tuple[str, ...]


class LoadedGuest(NamedTuple):
    uuid: str
    name: str
    namespace: str
    node: str
    cpus: int
    load: GuestLoad


def with_pressure(
    conn: Connection,
    sample: SampleIn,
    old_metrics: Mapping[str, Any],
    elapsed_seconds: float,
    config: ClusterConfig,
    *,
    guest_loads: bytes | None,
) -> SampleIn:
    """Return the sample with the detector's state in place of any that the node claims, and record a change."""
    load = NodeLoad.of(sample.metrics)
    state = pressure.advance(old_metrics, load, elapsed_seconds, config, _unpacked(guest_loads))
    before = pressure.causes_of(old_metrics)
    now = pressure.causes_of(state)
    for cause in sorted({*before} ^ {*now}):
        payload = {"cause": cause, **load.as_metrics()}
        if cause in now:
            events.record(conn, "node", sample.node_name, PRESSURE_BEGAN, payload, "warning", by=FLEET)
        else:
            events.record(conn, "node", sample.node_name, "node pressure ended", payload, "info", by=FLEET)
    measured = {name: value for name, value in sample.metrics.items() if name not in pressure.STATE_METRICS}
    return replace(sample, metrics=measured | state)


def pack(guest_loads: object) -> bytes | None:
    """Return None for an empty, malformed or oversized report."""
    if not guest_loads or not isinstance(guest_loads, dict):
        return None
    text = json.dumps(guest_loads, separators=(",", ":"))
    return zlib.compress(text.encode(), 1) if len(text) <= GUEST_LOADS_BYTES_MAX else None


def _unpacked(guest_loads: bytes | None) -> Iterator[GuestLoad]:
    """A generator, so that the sample of a calm node is never unpacked."""
    if guest_loads is not None:
        yield from map(guest_load_of, json.loads(zlib.decompress(guest_loads)).values())


def guest_load_of(reported: object) -> GuestLoad:
    """Read a node's array. What is not a plausible number is unknown, and further figures are left out."""
    if not isinstance(reported, list):
        return GuestLoad()
    return GuestLoad(*reported_figures(reported[: len(GuestLoad._fields)], GUEST_FRACTIONS))


def any_under_pressure(db: Database, max_age_seconds: int) -> bool:
    return ANY_PRESSED.first(db, age_us=max_age_seconds * 1_000_000) is not None


def pressed(db: Database, limit: int) -> Excerpt[PressedNode]:
    """Return the nodes under pressure, by name. The last sample of a missing node does not count."""
    rows = PRESSED.all(db, limit=limit)
    return Excerpt.of(rows, lambda row: PressedNode(row["name"], pressure.causes_of(json.loads(row["metrics"]))))


def of_nodes(db: Database, max_age_seconds: int, names: Collection[str] | None = None) -> dict[str, LoadedNode]:
    nodes = {}
    for row in NODES.all(db, names=names, age_us=max_age_seconds * 1_000_000):
        metrics = json.loads(row["metrics"])
        nodes[row["name"]] = LoadedNode(NodeLoad.of(metrics), pressure.causes_of(metrics), row["sample_at"])
    return nodes


def of_guests(
    db: Database,
    max_age_seconds: int,
    *,
    node: str | None = None,
    reach: Reach | None = None,
    uuids: Collection[str] = (),
) -> Iterator[LoadedGuest]:
    """Yield the running guests with fresh figures. Only the node that the ledger has a guest on can speak for it."""
    within = reached.values_of(reach)
    if node is not None:
        node_ids = NAMED_ID.scalars(db, node=node)
    elif uuids:
        node_ids = HOST_IDS.scalars(db, uuids=uuids)
    elif reach is not None:
        node_ids = REACHED_IDS.scalars(db, **within)
    else:
        node_ids = ALL_IDS.scalars(db)
    for page in chunks(node_ids, NODES_PER_READ):
        rows = BLOBS.all(db, nodes=page, age_us=max_age_seconds * 1_000_000)
        if not rows:
            continue
        names = {row["id"]: row["name"] for row in rows}
        reports = {row["id"]: json.loads(zlib.decompress(row["guest_loads"])) for row in rows}
        for node_id, uuid, name, owner, cpus in map(json.loads, RUNNING.scalars(db, nodes=names, **within)):
            if uuid in reports[node_id] and (not uuids or uuid in uuids):
                load = guest_load_of(reports[node_id][uuid])
                yield LoadedGuest(uuid=uuid, name=name, namespace=owner, node=names[node_id], cpus=cpus, load=load)
