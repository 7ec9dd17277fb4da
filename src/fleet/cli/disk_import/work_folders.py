"""The folders for converted disks. An import locks its folder, so the next import can tell what a crash has left."""

import fcntl
import shutil
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

PREFIX: Final = "fleet-import-"


@contextmanager
def new_folder(parent: Path) -> Iterator[Path]:
    lock_name = f"{socket.gethostname()}.lock"  # a mount may hide the locks of other hosts
    for earlier in list(parent.glob(f"{PREFIX}*")):
        # An error means that its import still runs, or is that of another user or host.
        with suppress(OSError), (earlier / lock_name).open("r+b") as probe:
            fcntl.flock(probe, fcntl.LOCK_EX | fcntl.LOCK_NB)
            shutil.rmtree(earlier)
    with tempfile.TemporaryDirectory(prefix=PREFIX, dir=parent) as folder:
        temporary = Path(folder, "lock.new")
        with temporary.open("xb") as lock:
            with suppress(OSError):  # without locks, the folder is never swept
                fcntl.flock(lock, fcntl.LOCK_EX)
                temporary.rename(temporary.with_name(lock_name))
            yield Path(folder)
