"""The limit of open files. Each connection counts against it, and every node keeps two or three open."""

import errno
import os
import resource
import time
from typing import Final

from fleet.telemetry import get_logger

LOG_EVERY_SECONDS: Final = 60

_log = get_logger(__name__)


def raise_limit() -> None:
    """Raise the soft limit to the hard one. The usual 1024 only protects programs that call select()."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    except (OSError, ValueError) as error:  # a sandbox may forbid the call; Python reports EPERM as ValueError
        _log.warning("api.open_files_not_raised", limit=current_limit(), reason=str(error))


def current_limit() -> int:
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return soft


class OpenFilesWatch:
    """Logs that no file can be opened. libuv then closes each new connection and tells the application nothing."""

    def __init__(self) -> None:
        self._quiet_until = 0.0

    def check(self, connections: int) -> None:
        try:
            os.close(os.open(os.devnull, os.O_RDONLY))
        except OSError as error:
            now = time.monotonic()
            if error.errno not in {errno.EMFILE, errno.ENFILE} or now < self._quiet_until:
                return
            self._quiet_until = now + LOG_EVERY_SECONDS
            _log.error(
                "api.out_of_open_files",
                reason=error.strerror,
                limit=current_limit(),
                connections=connections,
                advice="new connections are dropped; raise LimitNOFILE of sf-api.service, or API_WORKERS",
            )
