"""A small file system for the data of one MariaDB server. It is in the server's mount namespace, and ends with it."""

import errno
import os
from pathlib import Path

from tests.provision import cannot_run
from tests.servers import MariaDBServer

SIZE_MB = 200
# The shell stays in the folder below the mount, and copies the data from there.
ON_TMPFS = f'cd "$0" && mount -t tmpfs -o size={SIZE_MB}m data "$0" && cp -a . "$0" && exec "$@"'


class SmallDisk:
    """Make it before the server starts."""

    def __init__(self, server: MariaDBServer) -> None:
        if os.geteuid() != 0:
            cannot_run("only root can mount a file system")
        self._server = server
        command = server._command
        server._command = lambda port: ["unshare", "--mount", "sh", "-c", ON_TMPFS, str(server.data), *command(port)]

    @property
    def _filler(self) -> Path:
        return Path(f"/proc/{self._server.pid}/root{self._server.data}/filler")

    def fill(self) -> None:
        with self._filler.open("wb", buffering=0) as file:
            try:
                for _ in range(SIZE_MB + 1):
                    file.write(bytes(2**20))
            except OSError as error:
                if error.errno == errno.ENOSPC:
                    return
                raise
        raise AssertionError("the server is not on its small disk")

    def free(self) -> None:
        self._filler.unlink()
