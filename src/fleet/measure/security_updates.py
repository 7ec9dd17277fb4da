"""Counts the security updates in the lists that apt has already. That needs neither root nor the network."""

import os
import re
import subprocess
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from typing import Final

from fleet.telemetry import get_logger
from fleet.time_limit import in_thread

APT_FILES: Final = (Path("/var/lib/apt/lists"), Path("/var/lib/dpkg/status"))
PAUSE_SECONDS: Final = 3600
PAUSE_SECONDS_MIN: Final = 300  # after a change; a running upgrade changes the files all the time
APT_SECONDS_MAX: Final = 120

# What `patch.yml` installs by default, so that a run of it leaves none. Held packages do not count.
_SIMULATION: Final = ("apt-get", "--simulate", "--option", "APT::Get::Upgrade-Allow-New=true", "upgrade")
# Inst libssl3 [3.0.16-1] (3.0.17-1 Debian:12.11/stable, Debian-Security:12/stable-security [amd64])
_SECURITY_UPDATE: Final = re.compile(r"^Inst [^(\n]+\(\S+ [^)\n]*/\S+-security\b", re.MULTILINE)

_log = get_logger(__name__)


def count_with_apt(options: Sequence[str] = ()) -> int:
    """Raises OSError or SubprocessError."""
    simulation = subprocess.run(
        [*_SIMULATION, *options],
        env={"PATH": os.defpath, "LC_ALL": "C"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="replace",
        timeout=APT_SECONDS_MAX,
        check=True,
    )
    return len(_SECURITY_UPDATE.findall(simulation.stdout))


class UpdateCounter:
    """apt takes seconds, so it runs in a thread."""

    def __init__(
        self,
        count: Callable[[], int] = count_with_apt,
        files: Sequence[Path] = APT_FILES,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._count = count
        self._files = files
        self._monotonic = monotonic
        self._latest: int | None = None
        self._running: Future[None] | None = None
        self._began_at = float("-inf")
        self._modified: list[int] = []

    def read(self) -> int | None:
        """Return the latest count, and start another if it is due. None: the first has not ended."""
        modified = self._modification_times()
        pause_seconds = PAUSE_SECONDS if modified == self._modified else PAUSE_SECONDS_MIN
        is_idle = self._running is None or self._running.done()
        if is_idle and self._monotonic() - self._began_at >= pause_seconds:
            self._began_at = self._monotonic()
            self._modified = modified
            self._running = in_thread("apt", self._renew)
        return self._latest

    def _modification_times(self) -> list[int]:
        with suppress(OSError):
            return [file.stat().st_mtime_ns for file in self._files]
        return []

    def _renew(self) -> None:
        try:
            self._latest = self._count()
        except FileNotFoundError:  # the host has no apt
            self._latest = 0
        except (OSError, subprocess.SubprocessError) as error:  # as in the middle of an upgrade
            _log.warning("updates.not_counted", reason=str(error))
            self._latest = self._latest or 0
