"""A namespace's ceilings: the highest rate limits of its new guests, and their defaults. A ceiling of 0 is none."""

from fleet.model.errors import Forbidden
from fleet.model.rate_limits import RateLimits
from fleet.model.request import InstanceRequest


def under_ceilings(request: InstanceRequest, ceilings: RateLimits) -> InstanceRequest:
    """Fill in the limits that a new request leaves out. Raises Forbidden if it asks for more."""
    lowered = lowered_limits(request, ceilings)
    for name, ceiling in lowered.items():
        if name in request.model_fields_set:
            remedy = f"ask for 1 to {ceiling}, or leave it out"
            raise Forbidden(f"the namespace has a ceiling of {ceiling} on {name}; {remedy}")
    return request.model_copy(update=lowered) if lowered else request


def lowered_limits(request: InstanceRequest, ceilings: RateLimits) -> dict[str, int]:
    """Return the ceilings that the request exceeds, by field. An external instance has no guest to limit."""
    if not any(ceilings) or request.external:
        return {}
    return {
        name: ceiling
        for name, ceiling in ceilings._asdict().items()
        if ceiling and not 0 < getattr(request, name) <= ceiling
    }
