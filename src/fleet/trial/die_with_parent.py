"""`python -I -S die_with_parent.py PARENT COMMAND …`: run a command that receives SIGTERM when its parent dies.

This is a separate program because code between fork and exec is unsafe in a process with threads.
"""

import ctypes
import os
import signal
import sys

PR_SET_PDEATHSIG = 1

if __name__ == "__main__":
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_PDEATHSIG) failed")
    if os.getppid() != int(sys.argv[1]):  # the parent died before the prctl
        sys.exit(1)
    os.execvp(sys.argv[2], sys.argv[2:])  # noqa: S606
