"""Makes a folder hang inside an embedded host, as a hard NFS mount does without its server.

The folder is covered with a FUSE mount that nobody serves, so the kernel blocks every call on it.
"""

import ctypes
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

DEVICE = "/dev/fuse"
MNT_DETACH = 2


@contextmanager
def hanging(folder: Path, host_pid: int) -> Iterator[None]:
    """Afterwards the files are back, and the blocked calls have failed."""
    command = [sys.executable, "-I", __file__, str(folder), str(host_pid)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"mounted\n"
        yield


def main(folder: str, host_pid: str) -> None:
    libc = ctypes.CDLL(None, use_errno=True)

    def check(result: int) -> None:
        if result:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))

    for namespace in [os.open(f"/proc/{host_pid}/ns/{kind}", os.O_RDONLY) for kind in ("user", "mnt")]:
        check(libc.setns(namespace, 0))
    options = f"fd={os.open(DEVICE, os.O_RDWR)},rootmode=40000,user_id={os.getuid()},group_id={os.getgid()}"
    check(libc.mount(b"hanging", os.fsencode(folder), b"fuse", 0, options.encode()))
    os.write(1, b"mounted\n")
    sys.stdin.read()
    check(libc.umount2(os.fsencode(folder), MNT_DETACH))


if __name__ == "__main__":
    main(*sys.argv[1:])
