"""features: keep the nodes whose worker can do all that the instance needs, such as booting with UEFI.

Only nodes whose worker has reported run real guests. All other nodes are kept.
"""

from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

MISSING = DropReason("feature_missing", "its worker is too old for the instance, or the node lacks the firmware")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    needed = query.request.needed_features
    if not needed or not frame.nodes.offers:
        return None
    return [(MISSING, frame.nodes.coded("offer").where(lambda offer: not needed.issubset(offer.features)))]


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    offer = frame.nodes.attributes[at].offer
    missing = query.request.needed_features.difference(offer.features) if offer else ()
    return {"missing": sorted(missing)}


_NODE = {"worker": True, "features": ["uefi"]}
_OLD_NODE = {"worker": True}
_UEFI_IMAGE = {"image": "fedora", "image_needs": {"firmware": "uefi"}}

STAGE = Filter(
    order=10.5,
    reasons=(MISSING,),
    drops=drops,
    figures=figures,
    spares_resize_home=True,
    examples=(
        Example("an instance without special needs", node=_OLD_NODE),
        Example("a node whose worker has not reported", request={"features": ["snapshots"]}),
        Example("a UEFI image", request=_UEFI_IMAGE, node=_NODE),
        Example("a UEFI image on an older worker", MISSING, request=_UEFI_IMAGE, node=_OLD_NODE),
        Example("a moving guest whose disk has no base", MISSING, request={"features": ["snapshots"]}, node=_NODE),
    ),
)
