"""Why a running guest has no screen to show."""

from enum import StrEnum
from typing import Final


class NoScreen(StrEnum):
    """A refusal has it as its `cause`. Another try changes nothing."""

    NO_DISPLAY = "no_display"
    NEEDS_RESTART = "needs_restart"
    NO_VNC = "no_vnc"


PROBLEMS: Final = {
    NoScreen.NO_DISPLAY: "the guest has no display; use its serial console",
    NoScreen.NEEDS_RESTART: (
        "the guest has run since before fleet could show its screen; it needs one stop and start. "
        "Screenshots and keys work already"
    ),
    NoScreen.NO_VNC: "QEMU cannot serve this guest's display through VNC",
}
