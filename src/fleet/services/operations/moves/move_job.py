"""What the jobs of a migration and of an evacuation have in common."""

from dataclasses import dataclass

from fleet.model.disks import DEFAULT_POOL


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveJob:
    shared: bool  # compat(0.2.0): it knows only this, which is about the default pool
    shared_pools: frozenset[str] = frozenset()  # in these, the destination sees the guest's files already

    def __post_init__(self) -> None:
        if self.shared:
            object.__setattr__(self, "shared_pools", self.shared_pools | {DEFAULT_POOL})
