"""The version of what every guest has without choosing it. A guest keeps its version, so that it sees no change.

| version | sockets                                            | generation id |
|---------|----------------------------------------------------|---------------|
| 1       | one for each vCPU, unless it has dedicated cores   | no            |
| 2       | one, unless it has `max_cpus`                      | yes, on x86   |

stored(0.4.0): its guests have version 1.
"""

from collections.abc import Mapping
from typing import Any, Final

FIRST_BOARD_VERSION: Final = 1
BOARD_VERSION: Final = 2
BOARD: Final = "board_version"  # a fact that a node reports of a guest


def board_version_of(facts: Mapping[str, Any], at_create: int = BOARD_VERSION) -> int:
    """`at_create` counts until a node has reported the guest."""
    is_reported = "machine" in facts or "macs" in facts
    version: int = facts.get(BOARD, FIRST_BOARD_VERSION if is_reported else at_create)
    return version
