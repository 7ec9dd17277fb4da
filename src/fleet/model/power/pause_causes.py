"""Why a guest is paused, in words. `web/sentences/pause-causes.js` has the same words for the browser."""

from typing import Final

# By the value of `PauseReason`. A newer API may send a reason that this release does not know.
PAUSE_CAUSES: Final = {
    "user": "somebody has paused it on its node",
    "io_error": "its node cannot write its disk, which is usually full",
    "suspended": "it has suspended itself to memory",
    "panicked": "its kernel has panicked",
    "shutting_down": "it has powered off, but its process does not end",
}


def pause_cause(reason: str) -> str:
    return PAUSE_CAUSES.get(reason, f"libvirt gives the reason {reason}")
