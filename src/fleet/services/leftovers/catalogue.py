"""Listing the leftovers of all places, and purging one.

The ledger has no list of leftovers, because it may have been restored or lost. Each request reads the files anew.
"""

import socket
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final

from fleet.ledger.nodes import pool_nodes
from fleet.ledger.plan import Plan
from fleet.ledger.records.events import Event
from fleet.model.access.actor import Actor
from fleet.model.errors import Conflict, NotFound
from fleet.model.storage.leftovers import Leftover, LeftoverId
from fleet.services.base.context import Context
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from fleet.services.images.image_store import ImageStore
from fleet.services.inventory import nodes
from fleet.services.leftovers import pools
from fleet.services.leftovers.pools import PoolPlace
from fleet.services.leftovers.questions import Inquiry
from fleet.services.leftovers.stores import ImagePlace, SnapshotPlace
from fleet.services.operations.engine.submit import submit

PARALLEL_PLACES: Final = 8
PURGE_REQUESTED: Final = "leftover purge requested"
PURGED: Final = "leftover purged"

Place = PoolPlace | ImagePlace | SnapshotPlace


@dataclass(frozen=True, slots=True)
class SearchResult:
    leftovers: Sequence[Leftover]  # the oldest first
    unanswered: Mapping[str, str]  # the reason, by the pool or store that could not be read
    control_host: str | None  # whose stores were searched; other control hosts may have other images


@dataclass(frozen=True, slots=True)
class Purged:
    leftover: Leftover
    finished: bool  # False: its node is still deleting the files


def search(ctx: Context, node: str | None = None) -> SearchResult:
    """Search all places, or the pools of one node; change nothing."""
    places = _places(ctx)
    if node is not None:
        node_id = nodes.get(ctx.database, node).node_id
        places = [place for place in places if isinstance(place, PoolPlace) and place.has_node(node_id)]
    found, unanswered = _search(places)
    return SearchResult(found, unanswered, socket.gethostname() if node is None else None)


def in_pools(ctx: Context) -> list[Leftover]:
    """Return the leftovers of the pools that can be read."""
    found, _ = _search([place for place in _places(ctx) if isinstance(place, PoolPlace)])
    return found


def _search(places: Sequence[Place]) -> tuple[list[Leftover], dict[str, str]]:
    unanswered = {}

    def search(place: Place) -> list[Leftover]:
        try:
            return place.leftovers()
        except Conflict as error:
            unanswered[place.key] = error.detail
            return []

    with ThreadPoolExecutor(PARALLEL_PLACES) as threads:
        found = [leftover for part in threads.map(search, places) for leftover in part]
    found.sort(key=lambda leftover: (leftover.footprint.changed_at_us, leftover.id))
    return found, dict(sorted(unanswered.items()))


def find(ctx: Context, leftover_id: str) -> tuple[Place, Leftover]:
    """A leftover that is in use is found although its files have changed, so that a refusal can name its user."""
    wanted = LeftoverId.parse(leftover_id)
    failure = None
    for place in _places(ctx):
        if not wanted.is_in(place.key):
            continue
        try:
            namesakes = [found for found in place.leftovers() if LeftoverId.parse(found.id).name == wanted.name]
        except Conflict as error:  # another place may have the same digest
            failure = Conflict(f"leftover {leftover_id} cannot be checked: {error.detail}", **error.extra)
            continue
        for leftover in sorted(namesakes, key=lambda found: found.id != leftover_id):
            if leftover.id == leftover_id or leftover.in_use:
                return place, leftover
            failure = Conflict(f"{leftover.path} has changed since it was listed; list it again", state="changed")
    where = f" on control host {socket.gethostname()}" if wanted.is_in(ImagePlace.key) else ""
    raise failure or NotFound(f"there is no leftover {leftover_id}{where}; it is gone, or has an owner again")


def purge(ctx: Context, leftover_id: str, *, by: Actor) -> Purged:
    place, leftover = find(ctx, leftover_id)
    if leftover.in_use:
        raise Conflict(f"{leftover.path} cannot be purged: {leftover.in_use}", state="in_use")
    if ctx.database.is_dry_run:
        return Purged(leftover, finished=False)
    _record(ctx, PURGE_REQUESTED, leftover, by)  # first, so that no kill removes files without a trace
    try:
        finished = place.purge(leftover)
    except Conflict as error:
        raise Conflict(f"the purge of {leftover.path} failed: {error.detail}", **error.extra) from error
    _record(ctx, PURGED, leftover, by)
    return Purged(leftover, finished)


def _places(ctx: Context) -> list[Place]:
    db = ctx.database
    inquiry = Inquiry(ctx)
    cluster = pool_nodes.listing(db)
    return [
        *pools.places(db, inquiry, cluster),
        ImagePlace(ctx=ctx, store=ImageStore(ctx.settings.blobs_path), inquiry=inquiry, cluster=cluster),
        SnapshotPlace(db, DiskSnapshotStore(ctx.settings)),
    ]


def _record(ctx: Context, message: str, leftover: Leftover, by: Actor) -> None:
    payload = {
        "leftover": leftover.id,
        "origin": str(leftover.origin),
        "path": leftover.path,
        "nodes": leftover.nodes,
        "size_bytes": leftover.footprint.size_bytes,
    }
    submit(ctx, Plan(events=(Event("cluster", "storage", message, payload, "warning", by=by),)))
