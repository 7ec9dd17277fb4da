"""What a namespace's ceilings rule out on the present nodes."""

from fleet.model.nodes.features import Feature
from fleet.model.rate_limits import RateLimits
from fleet.services.base.context import Context


def ceiling_warnings(ctx: Context, ceilings: RateLimits) -> list[str]:
    offers = ctx.views.peek().frame.nodes.offers
    warnings = []
    user_networks = sorted({name for offer in offers for name in offer.user_networks})
    if ceilings.network_rate_mb and user_networks:
        names = ", ".join(user_networks)
        warnings.append(f"its new guests cannot join these `user` networks, whose rate cannot be limited: {names}")
    if ceilings.network_rate_mb and any(Feature.NETWORK_LIMITS not in offer.features for offer in offers):
        warnings.append(f"its new guests cannot run on the nodes that lack the feature `{Feature.NETWORK_LIMITS}`")
    return warnings
