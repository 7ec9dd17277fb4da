"""Whether a migrated fleet gets today's default of RAM_OVERCOMMIT_RATIO, or keeps the earlier one (docs/adr/0083)."""

from dataclasses import replace

import numpy as np

from fleet.ledger.capacity import cluster
from fleet.ledger.db.database import Database
from fleet.ledger.networks import records
from fleet.ledger.nodes import view_rows
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.upgrades import earlier_ratio
from fleet.model.config.cluster_config import ClusterConfig
from fleet.placement.columns import ACTIVE, ENABLED, LEDGER_AT
from fleet.placement.fleet_columns import FleetColumns, SampleColumns
from fleet.placement.moves.destinations import Destinations
from fleet.placement.moves.guests_by_node import GuestsByNode
from fleet.placement.moves.restarts import plan_restarts
from fleet.services.base.guest_cache import GuestReader


def settle(db: Database) -> None:
    """Call this after the revisions. It decides once, and is safe to repeat."""
    if earlier_ratio.author(db) != earlier_ratio.UNCHECKED:
        return
    if misfit(db) is None:
        earlier_ratio.drop(db)
    else:
        earlier_ratio.keep(db)


def misfit(db: Database) -> str | None:
    """Name something that would not fit under the default ratio."""
    present = _read_nodes(db)
    lowered = _with_default_ratio(present)
    for at in np.flatnonzero(~lowered.unsized & (lowered.headroom_memory < 0)).tolist():
        return f"the instances of node {lowered.nodes.names[at]}"
    if not _holds_claims(db, lowered):
        return "the claims"
    reader = GuestReader(db, present)
    reader.read(present.nodes.node_ids)
    node = _stranding_node(reader.guests_by_node, present, lowered)
    if node is None and (present.inactive() | (present.counter("scheduling") != ENABLED)).any():
        # A node that is away today may be the only destination of another node's guests.
        node = _stranding_node(reader.guests_by_node, _all_open(present), _all_open(lowered))
    return None if node is None else f"the evacuation of node {node}"


def _read_nodes(db: Database) -> FleetColumns:
    """The daemons are stopped, so each node's last sample counts as fresh."""
    config = replace(cluster_config.load(db), networks=records.load(db))
    nodes = [record for page in view_rows.everything(db) for record in page.records]
    frame = FleetColumns.of(nodes, config, cluster.now_us(db), ())
    ledger = frame.ledger.copy()
    ledger[LEDGER_AT["sample_at_us"], ~frame.unsized] = frame.now_us
    return replace(frame, ledger=ledger)


def _with_default_ratio(frame: FleetColumns) -> FleetColumns:
    config = replace(frame.config, ram_overcommit_ratio=ClusterConfig().ram_overcommit_ratio)
    lowered = replace(frame, sample=SampleColumns(frame.sample.matrix, config))
    ledger = frame.ledger.copy()
    for at in np.flatnonzero(~frame.unsized).tolist():
        _, memory_mb, _, _ = lowered.live_limits(at)
        ledger[LEDGER_AT["limit_memory_mb"], at] = memory_mb
    return replace(lowered, ledger=ledger)


def _holds_claims(db: Database, frame: FleetColumns) -> bool:
    """Whether every claim could be used in full, beside the instances that have none."""
    totals = cluster.view(db)
    if not totals.claimed["memory_mb"]:
        return True
    promised_mb = sum(group["memory_mb"] for group in (totals.claimed, totals.overage, totals.unclaimed_used))
    is_counted = frame.counter("counted") == 1
    offered_mb = np.where(is_counted, frame.counter("limit_memory_mb"), frame.counter("used_memory_mb"))[~frame.unsized]
    reserve_mb = offered_mb.max(initial=0) if frame.config.survive == "node" else 0
    return bool(promised_mb <= offered_mb.sum() - reserve_mb)


def _stranding_node(guests_by_node: GuestsByNode, present: FleetColumns, lowered: FleetColumns) -> str | None:
    """Return a node with a guest that could restart elsewhere today, but not under the lower ratio."""
    before = Destinations(present, guests_by_node)
    after = Destinations(lowered, guests_by_node)
    for node, guests in guests_by_node.guests.items():
        restarts = plan_restarts(after, [node])
        if len(restarts) < len(guests) and plan_restarts(before, [node]).keys() - restarts.keys():
            return node
    return None


def _all_open(frame: FleetColumns) -> FleetColumns:
    ledger = frame.ledger.copy()
    ledger[LEDGER_AT["state"], ~frame.unsized] = ACTIVE
    ledger[LEDGER_AT["scheduling"], ~frame.unsized] = ENABLED
    return replace(frame, ledger=ledger)
