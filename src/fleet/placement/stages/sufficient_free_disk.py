"""sufficient_free_disk: keep nodes with enough disk, by the ledger and by measurement.

Why: a full filesystem stops every instance on the node. Virtual sizes are committed in the ledger and bounded by its
limit; the blocks available now, without the node's own reservation and without what is pending, bound it as well. A
limit of 0 is not fullness where the sample lacks its base or, with room beyond the reservation, what others occupy:
the ledger offers nothing until that was measured once. The request's image must fit, too: on the images' file
system, or beside the instance's disk where both share one.
"""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from fleet.placement.ask import PlacementQuery
from fleet.placement.columns import UNKNOWN, UNLIMITED, Mask, shown, shown_milli
from fleet.placement.frame import FleetColumns
from fleet.placement.stage import Drops, Example, Figures, Filter, Reason

MIB_PER_GIB = 1024

UNKNOWN_LIMIT = Reason("unknown_limit_disk_gb", "the ledger has no limit for the node")
UNKNOWN_USED = Reason("unknown_used_disk_gb", "the ledger's use of the node is unknown")
UNKNOWN_TOTAL = Reason("unknown_disk_total_gb", "the sample lacks what the limit is computed from")
UNKNOWN_FOREIGN = Reason("unknown_disk_foreign_gb", "what others occupy was never measured, so nothing is offered")
UNKNOWN_AVAILABLE = Reason("unknown_disk_free_gb", "the sample lacks the available disk")
UNKNOWN_BLOBS = Reason("unknown_blobs_free_gb", "the sample lacks the available disk for images")
OVER_LIMIT = Reason("over_limit_disk_gb", "it would exceed the node's disk limit")
BELOW_RESERVATION = Reason("below_disk_reservation", "it would eat into the node's disk reservation")
BELOW_BLOBS_RESERVATION = Reason(
    "below_blobs_reservation", "the image would eat into the reservation of the images' file system"
)


def drops(ask: PlacementQuery, frame: FleetColumns) -> Drops:
    """Drop nodes with an unknown figure, then by the limit, then by the measured headroom."""
    limit, sample = frame.limits[2], frame.sample
    found: list[tuple[Reason, Mask]] = []
    if not frame.is_complete:
        bound = limit != UNLIMITED
        offers = sample.column("disk_total_gb") > sample.disk_reserved
        found = [
            (UNKNOWN_LIMIT, ask.needed("disk_gb", limit == UNKNOWN)),
            (UNKNOWN_USED, ask.needed("disk_gb", (frame.used[2] == UNKNOWN) & bound)),
            (UNKNOWN_TOTAL, ask.needed("disk_gb", (limit == 0) & sample.unknown("disk_total_gb"))),
            (UNKNOWN_FOREIGN, ask.needed("disk_gb", (limit == 0) & sample.unknown("disk_foreign_gb") & offers)),
            (UNKNOWN_AVAILABLE, ask.needed("disk_gb", sample.unknown("disk_free_gb"))),
        ]
    found += [
        (OVER_LIMIT, ask.short_of("disk_gb", frame.room_disk)),
        (BELOW_RESERVATION, ask.short_of("disk_gb", frame.measured_disk)),
    ]
    size_gb = _image_gb(ask)
    if size_gb and frame.roster.offers:
        # Who holds a charge of the instance has its image already.
        fetches = frame.roster.offering(lambda _: True)
        fetches[list(ask.growth)] = False
        unknown = sample.unknown("blobs_free_gb")
        shared = sample.column("blobs_free_gb") == UNLIMITED
        added = ask.added_each("disk_gb", np.arange(len(frame))) if ask.disk_growth else ask.amounts.disk_gb
        room = np.where(shared, frame.measured_disk - added, sample.blobs_room)
        found.append((UNKNOWN_BLOBS, fetches & unknown))
        found.append((BELOW_BLOBS_RESERVATION, fetches & ~unknown & (room < size_gb)))
    return found


def _image_gb(ask: PlacementQuery) -> int:
    """Return what the image takes, rounded up; 0: there is none."""
    needs = ask.request.image_needs
    return 0 if needs is None else -(-needs.size_mb // MIB_PER_GIB)


def figures(ask: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    """Return the commitment with the limit, and the measured figures with the reservation."""
    told: Figures = {
        "committed_disk_gb": shown(frame.used[2][at]),
        "requested_disk_gb": ask.added("disk_gb", at),
        "limit_disk_gb": shown(frame.limits[2][at]),
        "disk_free_gb": shown(frame.sample.column("disk_free_gb")[at]),
        "pending_disk_gb": int(frame.counter("pending_disk_gb")[at]),
        "minimum_free_disk_gb": shown_milli(frame.sample.disk_reserved_milli[at]),
        "disk_reservation_gb_from_fallback": bool(frame.sample.unknown("disk_reservation_gb")[at]),
    }
    if storage := frame.roster.traits[at].storage:
        told["storage"] = storage
    size_gb = _image_gb(ask)
    if size_gb and frame.roster.traits[at].offer is not None:
        free = frame.sample.column("blobs_free_gb")[at]
        shares = free == UNLIMITED
        told |= {"image_gb": size_gb, "blobs_free_gb": told["disk_free_gb"] if shares else shown(free)}
    return told


def flags(ask: PlacementQuery, frame: FleetColumns) -> Mapping[str, Mask]:
    """Mark nodes whose reservation comes from configuration."""
    del ask
    return {"disk_reservation_gb_from_fallback": frame.sample.unknown("disk_reservation_gb")}


_IMAGE = {"image": "debian", "image_needs": {"size_mb": 1025}}
_BLOBS = {"worker": True, "blobs_share_instances_disk": False, "blobs_free_gb": 22, "blobs_reservation_gb": 20}
_SHARED = {"worker": True, "blobs_share_instances_disk": True}
_TIGHT = {"disk_free_gb": 120, "disk_reservation_gb": 20}

STAGE = Filter(
    order=15,
    reasons=(
        UNKNOWN_LIMIT,
        UNKNOWN_USED,
        UNKNOWN_TOTAL,
        UNKNOWN_FOREIGN,
        UNKNOWN_AVAILABLE,
        UNKNOWN_BLOBS,
        OVER_LIMIT,
        BELOW_RESERVATION,
        BELOW_BLOBS_RESERVATION,
    ),
    drops=drops,
    figures=figures,
    flags=flags,
    capacity=True,
    examples=(
        Example("an exact fit of the measured headroom is kept", request={"disk_gb": 100}, node=_TIGHT),
        Example("one GiB more eats into the reservation", BELOW_RESERVATION, request={"disk_gb": 101}, node=_TIGHT),
        Example(
            "a reservation of a fraction of a GiB counts",
            BELOW_RESERVATION,
            request={"disk_gb": 100},
            node={**_TIGHT, "disk_reservation_gb": 20.5},
        ),
        Example(
            "what the sample cannot include yet counts",
            BELOW_RESERVATION,
            request={"disk_gb": 100},
            node={**_TIGHT, "pending_disk_gb": 1},
        ),
        Example(
            "an exact fit under the limit is kept",
            request={"disk_gb": 20},
            node={"limit_disk_gb": 120, "used_disk_gb": 100},
        ),
        Example(
            "one GiB over the limit is dropped",
            OVER_LIMIT,
            request={"disk_gb": 21},
            node={"limit_disk_gb": 120, "used_disk_gb": 100},
        ),
        Example("an exact fit of the image beside others is kept", request=_IMAGE, node=_BLOBS),
        Example(
            "one GiB less is too little for the image",
            BELOW_BLOBS_RESERVATION,
            request=_IMAGE,
            node={**_BLOBS, "blobs_free_gb": 21},
        ),
        Example(
            "an image on the instances' file system needs room beside the disk",
            request={**_IMAGE, "disk_gb": 98},
            node={**_SHARED, **_TIGHT},
        ),
        Example(
            "both together must leave the reservation free",
            BELOW_BLOBS_RESERVATION,
            request={**_IMAGE, "disk_gb": 99},
            node={**_SHARED, **_TIGHT},
        ),
        Example("unknown room for images is none", UNKNOWN_BLOBS, request=_IMAGE, node={"worker": True}),
        Example("a node without a reported worker fetches none", request=_IMAGE),
        Example("no ledger row, no known limit", UNKNOWN_LIMIT, node={"capacity": None}),
        Example("an unknown use is not zero", UNKNOWN_USED, node={"without": ["used_disk_gb"]}),
        Example("unknown available disk is not room", UNKNOWN_AVAILABLE, node={"disk_free_gb": None}),
        Example(
            "a limit of 0 for want of its base is not fullness",
            UNKNOWN_TOTAL,
            node={"without": ["disk_total_gb", "capacity"]},
        ),
        Example(
            "a limit of 0 because nobody measured what others occupy is not fullness",
            UNKNOWN_FOREIGN,
            node={"limit_disk_gb": 0, "used_disk_gb": 0, "disk_foreign_gb": None},
        ),
        Example(
            "a disk that is all reservation offers nothing, whoever uses it",
            OVER_LIMIT,
            node={"limit_disk_gb": 0, "used_disk_gb": 0, "disk_reservation_gb": 100_000, "disk_foreign_gb": None},
        ),
    ),
)
