"""The defaults of recovery, which follow the fleet. A value that an operator has set always wins.

Only a ledger's settings get them. `ClusterConfig` itself has the values for a fleet of which nothing is known, so a
document for `fleet decide` or `fleet simulate` depends on no fleet.
"""

from dataclasses import dataclass
from typing import Final

AUTOMATIC_KEYS: Final = ("AUTO_EVACUATE", "AUTO_RETURN", "AUTO_LEAVE_BROKEN_HOST")


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryBasis:
    has_fence_device: bool = False
    is_small: bool = False  # see `FAST_NODES_MAX`

    @property
    def defaults(self) -> dict[str, str]:
        automatic = dict.fromkeys(AUTOMATIC_KEYS, "true" if self.has_fence_device else "false")
        return automatic | {"RECOVERY_PACE": "fast" if self.is_small else "normal"}
