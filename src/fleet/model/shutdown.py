"""How long a guest may take to shut down, and why a graceful stop or reboot can end with a power cut."""

from enum import StrEnum
from typing import Final

SHUTDOWN_SECONDS_DEFAULT: Final = 60
SHUTDOWN_SECONDS_MAX: Final = 3600


class CutCause(StrEnum):
    TIMEOUT = "timeout"
    CRASHED = "crashed"  # its kernel has panicked, so waiting would not help


def cut_warning(cause: CutCause, shutdown_seconds: int) -> str:
    effect = "so its power was cut and unsaved data is lost"
    if cause is CutCause.CRASHED:
        return f"the guest had crashed, {effect}"
    return f"the guest did not shut down within its shutdown timeout of {shutdown_seconds} s, {effect}"
