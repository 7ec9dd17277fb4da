"""The daemons' units make the kernel kill guests first when memory runs out. A child process inherits that."""

from contextlib import suppress
from pathlib import Path

PROC = Path("/proc")


def unprotect(pid: int) -> None:
    """Let the kernel weigh a child like a guest. Raising a score needs no privilege."""
    with suppress(OSError):  # the child has ended already
        score = PROC / str(pid) / "oom_score_adj"
        if int(score.read_text()) < 0:
            score.write_text("0")
