"""A rescue, as its instance stores it (ADR 64)."""

from dataclasses import dataclass, replace
from typing import Final

from fleet.model.disks import Disk

FREE_GB: Final = 1  # beyond the image's size, for the tools that the repair needs


@dataclass(frozen=True, slots=True, kw_only=True)
class Rescue:
    """It is stored from the request until the node has removed the temporary disk."""

    operation_id: str = ""  # empty: the ledger has learnt of it from its domain
    image: str
    disk_gb: int
    is_over: bool = False  # only the removal is left, and the guest may run its own system again

    def charged(self, disks: tuple[Disk, ...]) -> tuple[Disk, ...]:
        """To placement and to the charge, the temporary disk is a growth of the root disk."""
        root, *data_disks = disks
        return (replace(root, size_gb=root.size_gb + self.disk_gb), *data_disks)
