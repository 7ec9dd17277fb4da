"""The limits of a live migration."""

from typing import Final

BANDWIDTH_MB_MAX: Final = 2**20
PAUSE_SECONDS_MAX: Final = 2000  # QEMU accepts no longer downtime
THROTTLE_SECONDS_DEFAULT: Final = 1800

# Parameters of its operation.
BANDWIDTH_MB: Final = "bandwidth_mb"  # MiB/s; 0: unlimited; absent: the cluster's default
MAX_PAUSE_SECONDS: Final = "max_pause_seconds"  # present once an operator has told it to finish
PEAK_THROTTLE_PERCENT: Final = "peak_throttle_percent"
