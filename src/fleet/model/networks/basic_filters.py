"""Which interfaces have the *basic filter*, which needs to know no address (docs/adr/0086).

A request lists them by slot, because the network of a guest that names none depends on its node.
"""

from typing import TypeVar

from fleet.model.request import InstanceRequest

Request = TypeVar("Request", bound=InstanceRequest)


def slot_of(request: InstanceRequest, network: str) -> int:
    """A request without networks has one interface, whatever its node calls that network."""
    settings = request.interfaces.get(network)
    if settings is not None and settings.slot is not None:
        return settings.slot
    return request.networks.index(network) if request.networks else 0


def has_basic_filter(request: InstanceRequest, network: str) -> bool:
    return slot_of(request, network) in request.basic_filters


def with_basic_filter(request: Request, network: str, *, is_on: bool) -> Request:
    if has_basic_filter(request, network) == is_on:
        return request
    slots = set(request.basic_filters) ^ {slot_of(request, network)}
    return request.model_copy(update={"basic_filters": sorted(slots)})
