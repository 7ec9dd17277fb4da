"""The nodes and images that a request with an unknown name may have meant."""

from collections.abc import Sequence

from fleet.model.input_errors import shown
from fleet.model.request import PlacementRequest, Reason
from fleet.model.spelling import did_you_mean
from fleet.placement.fleet_columns import NodeIndex
from fleet.services.base.context import Context
from fleet.services.base.similar_names import similar_images, similar_nodes


def of_refusal(ctx: Context, code: str | None, nodes: Sequence[str | None], image: str, *, is_admin: bool) -> list[str]:
    """`nodes` and `image` are the names in the refused request. Only the admin may list the nodes."""
    if code == "unknown_image":
        return similar_images(ctx.database, image)
    if code == "node_not_found" and is_admin:
        return similar_nodes(ctx.database, *filter(None, nodes))
    return []


def image_warnings(ctx: Context, request: PlacementRequest, nodes: NodeIndex) -> tuple[str, ...]:
    """Simulated nodes take any text as an image, so among real nodes a typo would silently give no guest."""
    is_unregistered = bool(request.image) and request.image_needs is None and not request.snapshot
    if not is_unregistered or request.external or request.reason is not Reason.CREATE or not nodes.offers:
        return ()
    similar = similar_images(ctx.database, request.image)
    if not similar:
        return ()
    return (f"no image is called {shown(request.image)}, so no real node can boot it{did_you_mean(similar)}",)
