"""The version of what every guest has without choosing it. A guest keeps its version, so that it sees no change.

| version | sockets                                            | generation id |
|---------|----------------------------------------------------|---------------|
| 1       | one for each vCPU, unless it has dedicated cores   | no            |
| 2       | one, unless it has `max_cpus`                      | yes, on x86   |

compat(0.4.0): its worker makes version 1. It runs a guest of version 2 too, which there boots with the sockets of 1.
"""

from typing import Final

FIRST_BOARD_VERSION: Final = 1
BOARD_VERSION: Final = 2
