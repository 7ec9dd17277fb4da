"""sufficient_free_disk: keep nodes with enough disk, both in the ledger and as measured.

A full file system stops every instance on the node. The ledger limits the virtual sizes. The disk must also fit into
the free space, less the reservation and what is pending. The file system of `BLOBS_PATH` must keep its reservation
too, after the node has fetched the image.
"""

import numpy as np

from fleet.placement.columns import UNKNOWN, UNLIMITED, Ints, Mask, shown, shown_milli
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

UNKNOWN_LIMIT = DropReason("unknown_limit_disk_gb", "the ledger has no limit for the node")
UNKNOWN_USED = DropReason("unknown_used_disk_gb", "the ledger's use of the node is unknown")
UNKNOWN_TOTAL = DropReason("unknown_disk_total_gb", "the node has not reported the size of its disk")
UNKNOWN_FOREIGN = DropReason("unknown_disk_foreign_gb", "foreign disk use was never measured, so the limit is 0")
UNKNOWN_AVAILABLE = DropReason("unknown_disk_free_gb", "the sample lacks the available disk")
UNKNOWN_BLOBS = DropReason("unknown_blobs_free_gb", "the sample lacks the available disk for images")
UNKNOWNS = (UNKNOWN_LIMIT, UNKNOWN_USED, UNKNOWN_TOTAL, UNKNOWN_FOREIGN, UNKNOWN_AVAILABLE, UNKNOWN_BLOBS)
OVER_LIMIT = DropReason("over_limit_disk_gb", "it would exceed the node's disk limit")
BELOW_RESERVATION = DropReason("below_disk_reservation", "it would eat into the node's disk reservation")
BLOBS_FULL = DropReason("below_blobs_reservation", "the file system for images would be below its reservation")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops:
    limit = frame.limits[2]
    sample = frame.sample
    found = []
    if not frame.is_complete:
        has_space = sample.column("disk_total_gb") > sample.disk_reserved
        unknown = {
            UNKNOWN_LIMIT: limit == UNKNOWN,
            UNKNOWN_USED: (frame.used[2] == UNKNOWN) & (limit != UNLIMITED),
            UNKNOWN_TOTAL: sample.unknown("disk_total_gb") & (limit == 0),
            UNKNOWN_FOREIGN: sample.unknown("disk_foreign_gb") & (limit == 0) & has_space,
            UNKNOWN_AVAILABLE: sample.unknown("disk_free_gb"),
        }
        found = [(reason, query.needed("disk_gb", mask)) for reason, mask in unknown.items()]
    found.append((OVER_LIMIT, query.short_of("disk_gb", frame.headroom_disk)))
    found.append((BELOW_RESERVATION, query.short_of("disk_gb", frame.measured_disk)))
    holders = list(query.growth)  # these nodes have the image already
    blobs_full = sample.blobs_full & ~frame.mask(holders) if holders else sample.blobs_full
    if (image_gb := _image_gb(query)) and frame.nodes.offers:
        fetches = _fetching(query, frame)
        added = query.added_each("disk_gb", np.arange(len(frame))) if query.disk_growth else query.amounts.disk_gb
        headroom = np.where(sample.blobs_headroom == UNLIMITED, frame.measured_disk - added, sample.blobs_headroom)
        found.append((UNKNOWN_BLOBS, fetches & sample.unknown("blobs_free_gb")))
        blobs_full = blobs_full | (fetches & (headroom < image_gb))
    return [*found, (BLOBS_FULL, blobs_full)]


def room_beside_image(query: PlacementQuery, frame: FleetColumns) -> Ints:
    """Return the largest disk that leaves room for the image, where a node must fetch it to the same file system."""
    competes = _fetching(query, frame) & (frame.sample.blobs_headroom == UNLIMITED) & (_image_gb(query) > 0)
    return np.where(competes, frame.measured_disk - _image_gb(query), UNLIMITED)


def _fetching(query: PlacementQuery, frame: FleetColumns) -> Mask:
    fetches = frame.nodes.coded("offer").has_value()
    fetches[list(query.growth)] = False
    return fetches


def _image_gb(query: PlacementQuery) -> int:
    return needs.size_gb if (needs := query.request.image_needs) else 0


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    values: Figures = {
        "committed_disk_gb": shown(frame.used[2][at]),
        "requested_disk_gb": query.added("disk_gb", at),
        "limit_disk_gb": shown(frame.limits[2][at]),
        "disk_free_gb": frame.sample.shown("disk_free_gb", at),
        "pending_disk_gb": int(frame.counter("pending_disk_gb")[at]),
        "minimum_free_disk_gb": shown_milli(frame.sample.disk_reserved_milli[at]),
        "disk_reservation_gb_from_fallback": bool(frame.sample.unknown("disk_reservation_gb")[at]),
    }
    if storage := frame.nodes.attributes[at].storage:
        values["storage"] = storage
    if (_image_gb(query) and frame.nodes.attributes[at].offer) or frame.sample.blobs_full[at]:
        column = "disk_free_gb" if frame.sample.blobs_headroom[at] == UNLIMITED else "blobs_free_gb"
        values |= {"image_gb": _image_gb(query), "blobs_free_gb": frame.sample.shown(column, at)}
    return values


_IMAGE = {"image": "debian", "image_needs": {"size_mb": 1025}}
_BLOBS = {"worker": True, "blobs_share_instances_disk": False, "blobs_free_gb": 22, "blobs_reservation_gb": 20}
_TIGHT = {"disk_free_gb": 120, "disk_reservation_gb": 20}
_SHARED = {**_TIGHT, "worker": True, "blobs_share_instances_disk": True}
_COMMITTED = {"limit_disk_gb": 120, "used_disk_gb": 100}
_UNMEASURED = {"limit_disk_gb": 0, "used_disk_gb": 0, "disk_foreign_gb": None}

STAGE = Filter(
    order=15,
    reasons=(*UNKNOWNS, OVER_LIMIT, BELOW_RESERVATION, BLOBS_FULL),
    drops=drops,
    figures=figures,
    flags=lambda query, frame: {"disk_reservation_gb_from_fallback": frame.sample.unknown("disk_reservation_gb")},
    capacity=True,
    examples=(
        Example("exactly the measured headroom", request={"disk_gb": 100}, node=_TIGHT),
        Example("one GiB more", BELOW_RESERVATION, {"disk_gb": 101}, _TIGHT),
        Example("0.5 GiB more reserved", BELOW_RESERVATION, {"disk_gb": 100}, {**_TIGHT, "disk_reservation_gb": 20.5}),
        Example("one GiB is pending", BELOW_RESERVATION, {"disk_gb": 100}, {**_TIGHT, "pending_disk_gb": 1}),
        Example("exactly up to the limit", request={"disk_gb": 20}, node=_COMMITTED),
        Example("one GiB over the limit", OVER_LIMIT, {"disk_gb": 21}, _COMMITTED),
        Example("the image just fits its own file system", request=_IMAGE, node=_BLOBS),
        Example("one GiB too little for the image", BLOBS_FULL, _IMAGE, {**_BLOBS, "blobs_free_gb": 21}),
        Example("the image file system is below its reservation already", BLOBS_FULL, node={"blobs_free_gb": 19}),
        Example("image and disk just fit one file system", request={**_IMAGE, "disk_gb": 98}, node=_SHARED),
        Example("one GiB too little for both", BLOBS_FULL, {**_IMAGE, "disk_gb": 99}, _SHARED),
        Example("unknown free space for images", UNKNOWN_BLOBS, request=_IMAGE, node={"worker": True}),
        Example("the same without a worker, so no image is fetched", request=_IMAGE),
        Example("no ledger row", UNKNOWN_LIMIT, node={"capacity": None}),
        Example("unknown committed disk", UNKNOWN_USED, node={"without": ["used_disk_gb"]}),
        Example("unknown free disk", UNKNOWN_AVAILABLE, node={"disk_free_gb": None}),
        Example("unknown total disk", UNKNOWN_TOTAL, node={"without": ["disk_total_gb", "capacity"]}),
        Example("foreign use was never measured", UNKNOWN_FOREIGN, node=_UNMEASURED),
        Example("the whole disk is reserved", OVER_LIMIT, node={**_UNMEASURED, "disk_reservation_gb": 100_000}),
    ),
)
