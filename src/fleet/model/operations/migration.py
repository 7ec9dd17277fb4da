"""The limits of a live migration."""

from typing import Final

BANDWIDTH_MB_MAX: Final = 2**20
PAUSE_SECONDS_MAX: Final = 2000  # QEMU accepts no longer downtime
THROTTLE_SECONDS_DEFAULT: Final = 1800
