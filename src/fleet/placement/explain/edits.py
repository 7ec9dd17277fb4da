"""The changes that remedies are made of, and how they apply to a request."""

import math
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from fleet.model.capacity.capacity import T
from fleet.model.capacity.payer import Payer
from fleet.model.capacity.resources import CELL_MEMORY, CORES, HUGE_PAGES, LOCKED_MEMORY, amount_text
from fleet.model.capacity.supply import totals_of
from fleet.model.custom_resources import is_custom, without_zeros
from fleet.model.disks import DEFAULT_POOL, gb_by_pool
from fleet.model.request import PlacementRequest, Reason
from fleet.model.storage.storage_pools import resource_name
from fleet.placement import stocks
from fleet.placement.columns import Mask
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery

AMOUNTS: Final = ("cpus", "memory_mb", "disk_gb", "gpus")
# The field of a request that sets the amount of each built-in need.
FIELD_OF: Final = {CORES: "cpus", HUGE_PAGES: "memory_mb", CELL_MEMORY: "memory_mb", LOCKED_MEMORY: "memory_mb"}
BOOT_MEMORY_MB: Final = 128  # even a minimal Linux needs this much
BLANK_MEMORY_MB: Final = 64  # for a guest without an image


@dataclass(frozen=True, slots=True)
class Edit:
    """A change: in words, in its public form, and as new request fields and functions on the fleet and the payer."""

    text: str
    changes: Sequence[Mapping[str, Any]]
    fields: Mapping[str, Any] = field(default_factory=dict)
    fleet: Callable[[FleetColumns], FleetColumns] | None = None
    payer: Callable[[Payer], Payer] | None = None
    lowers: tuple[str, int] | None = None  # the amount that it lowers, and the new value

    @property
    def actions(self) -> set[str]:
        return {change["action"] for change in self.changes if "action" in change}


@dataclass(frozen=True, slots=True)
class Relaxation:
    kind: str
    stages: set[str]
    still_failing: Mask
    edit: Edit | Callable[[int, str], Edit]  # a function gets the chosen node's index, and its name for the text
    cost: NDArray[np.float64] | float = 0.0  # for each node; the cheapest one is chosen


def change_of(name: str, before: object, after: object = None) -> dict[str, Any]:
    return {"field": name, "from": before, "to": after}


def updated(request: PlacementRequest, fields: Mapping[str, Any]) -> PlacementRequest:
    """Return the request with new field values. A name may be nested, as in `placement.node`."""
    for name, value in fields.items():
        outer, _, inner = name.partition(".")
        new = value
        if outer == "custom_resources":
            new = without_zeros({**request.custom_resources, inner: value})
        elif (position := _disk_position(name)) is not None:
            outer = "data_disks"
            new = list(request.data_disks)
            new[position] = new[position].model_copy(update={inner: value})
        elif inner:
            new = getattr(request, outer).model_copy(update={inner: value})
        request = request.model_copy(update={outer: new})
    return request


def disk_field(position: int, name: str = "size_gb") -> str:
    return f"data_disks[{position}].{name}"


def _disk_position(name: str) -> int | None:
    """The inverse of `disk_field`; None for any other field."""
    found = re.match(r"data_disks\[(\d+)]", name)
    return int(found[1]) if found else None


def beside_root_gb(request: PlacementRequest) -> int:
    """Return the counter `disk_gb` less the root disk's size. With that disk in another pool, it can be negative."""
    return request.amounts().disk_gb - request.disk_gb


def smaller_text(request: PlacementRequest, name: str, amount: int) -> str:
    position = _disk_position(name)
    if position is None:
        wanted = amount_text(amount, name, request.gpu_profile)
    else:
        wanted = f"{amount} GiB for the disk {request.data_disks[position].name}"
    return f"{wanted} instead of {amount_of(request, name)}"


def amount_of(request: PlacementRequest, dimension: str) -> int:
    if (position := _disk_position(dimension)) is not None:
        return request.data_disks[position].size_gb
    return request.custom_resources.get(dimension, 0) if is_custom(dimension) else int(getattr(request, dimension))


def amount_fields(amounts: Mapping[str, int]) -> dict[str, int]:
    """Turn amounts by dimension into fields for `updated`."""
    return {f"custom_resources.{name}" if is_custom(name) else name: amount for name, amount in amounts.items()}


def amount_change(dimension: str, before: int, after: int) -> dict[str, Any]:
    return change_of(f"custom_resources[{dimension}]" if is_custom(dimension) else dimension, before, after)


def lowering(request: PlacementRequest, name: str, amount: int) -> Edit:
    text = f"ask for {smaller_text(request, name, amount)}" if amount else f"ask for no {name}"
    change = amount_change(name, amount_of(request, name), amount)
    return Edit(text, [change], amount_fields({name: amount}), lowers=(name, amount))


def in_whole_pages(request: PlacementRequest, memory_mb: T) -> T:
    """Round memory down to an amount that the request may have."""
    return memory_mb - memory_mb % (request.huge_pages_mb or 1)


def memory_to_give_up(
    query: PlacementQuery, frame: FleetColumns, *, lacking_mb: int, taken_mb: int, at: int | None = None
) -> int:
    """Return how much less memory takes `lacking_mb` less than `taken_mb` from the cluster, on one node or any."""
    request = query.request
    if request.huge_pages_mb:  # it takes only its overhead, so no size helps
        return request.memory_mb
    lost = stocks.lost_memory(frame, request.resource_needs, query.holdings)
    lost_mb = lost.max() if at is None else lost[at]
    if not lost_mb:
        return lacking_mb
    ratio = frame.config.ram_overcommit_ratio
    takes_only_overcommit = taken_mb <= lost_mb  # a claim pays for the memory itself
    return math.ceil(lacking_mb / (ratio - 1 if takes_only_overcommit else ratio))


def can_shrink(request: PlacementRequest) -> bool:
    """A move, a fork or a redirected create keeps the size of its instance."""
    return request.reason is Reason.RESIZE or (request.reason is Reason.CREATE and request.instance is None)


def least_usable(request: PlacementRequest, frame: FleetColumns, name: str) -> int:
    """Return the smallest amount that a remedy may suggest. Less might fit, but be refused or give no usable guest."""
    if name == "memory_mb":
        return max(request.huge_pages_mb, BOOT_MEMORY_MB if request.image or request.snapshot else BLANK_MEMORY_MB)
    if _disk_position(name) is not None and (request.snapshot or request.instance):
        return amount_of(request, name)  # it may hold data
    if name != "disk_gb":
        return 1
    if request.reason is Reason.RESIZE and request.instance is not None:
        instance = frame.instances[request.instance]
        held_gb = instance.amounts.disk_gb
        if request.pool != DEFAULT_POOL:
            held_gb = totals_of(instance.holdings)[resource_name(request.pool)]
        data_gb = gb_by_pool(request.disks)[request.pool] - request.disk_gb
        return max(1, held_gb - data_gb)  # a disk cannot shrink
    if request.image_needs is not None:
        return max(1, request.image_needs.min_disk_gb)  # with a snapshot, this is the snapshot's size
    return request.disk_gb if request.snapshot else 1
