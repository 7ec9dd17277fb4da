"""What the command behind a request lets its caller change. A remedy advises nothing else."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self

from fleet.model.request import PlacementRequest, Reason
from fleet.placement.explain.edits import Edit, amount_of, can_shrink, disk_field, least_usable
from fleet.placement.fleet_columns import FleetColumns


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    least: Mapping[str, int]  # the amounts that it can lower, and how far
    names_destinations: bool = True  # false: they are the nodes that can receive the guest
    can_move: bool = True  # whether the instance may go to a new node
    can_unpin: bool = False
    memory_offset_mb: int = 0  # the caller's memory less the request's, if the overhead has changed since the create
    present: Mapping[str, Any] | None = None  # the fields that a resize can change, as the instance has them

    @classmethod
    def of(cls, request: PlacementRequest, frame: FleetColumns) -> Self:
        """Return what the request itself shows."""
        disks = sorted(map(disk_field, range(len(request.data_disks))), key=lambda name: -amount_of(request, name))
        least = {name: least_usable(request, frame, name) for name in ("memory_mb", "cpus", "disk_gb", *disks)}
        least |= dict.fromkeys(request.custom_resources, 0)
        if request.gpus and request.reason is Reason.CREATE:
            least["gpus"] = 1
        is_resize = request.reason is Reason.RESIZE
        # A move to a named node omits the instance's constraints, so no new node can be described for it.
        is_pinned = request.placement.node is not None and request.reason is not Reason.CREATE
        return cls(
            least=least if can_shrink(request) else {},
            names_destinations=not is_resize,
            can_move=not (is_pinned or request.reason is Reason.FORK or (is_resize and request.device_names)),
        )

    def changes_nothing(self, request: PlacementRequest) -> bool:
        if self.present is None:
            return False
        return all(getattr(request, name) == value for name, value in self.present.items())

    def allows(self, edit: Edit) -> bool:
        if edit.lowers is not None:
            name, amount = edit.lowers
            return name in self.least and amount >= self.least[name]
        if "unpin" in edit.actions:
            return self.can_unpin
        return self.names_destinations or "destinations" not in edit.fields
