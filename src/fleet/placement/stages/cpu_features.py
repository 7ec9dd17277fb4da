"""cpu_features: keep the nodes whose CPU has all that a migrating guest has seen.

A node whose worker has not reported its CPU is kept.
"""

from fleet.model.domains.cpu_features import missing_features
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

MISSING = DropReason("cpu_feature_missing", "its CPU lacks features of the guest")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    needed = query.request.cpu_features
    if not needed or not frame.nodes.offers:
        return None
    offers = frame.nodes.coded("offer")
    return [(MISSING, offers.where(lambda offer: bool(missing_features(needed, offer.cpu_features))))]


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    offer = frame.nodes.attributes[at].offer
    return {"missing": missing_features(query.request.cpu_features, offer.cpu_features if offer else ())}


_NODE = {"worker": True, "cpu_features": ["kvm", "avx", "avx2"]}

STAGE = Filter(
    order=10.7,
    reasons=(MISSING,),
    drops=drops,
    figures=figures,
    spares_resize_home=True,
    examples=(
        Example("a new instance", node=_NODE),
        Example("a guest from a similar CPU", request={"cpu_features": ["avx2"]}, node=_NODE),
        Example("a guest from a newer CPU", MISSING, request={"cpu_features": ["avx2", "avx512f"]}, node=_NODE),
        Example("a worker that reports no features", request={"cpu_features": ["avx2"]}, node={"worker": True}),
    ),
)
