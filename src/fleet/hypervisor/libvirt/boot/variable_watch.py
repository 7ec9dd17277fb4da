"""Notices when a running guest has changed its UEFI variables or its TPM. libvirt has no event for that.

A look is one `stat` for each file. These rules bound what a guest that writes in a loop, or a hanging pool, can cost:

- A guest's next copy begins no sooner than PAUSE_SECONDS after its last one has ended.
- Each *route*, from one pool to another, has one copy at a time, and waits for no other route.
- The guest whose last copy is the oldest goes first.
"""

import math
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from fleet.hypervisor.libvirt.boot.firmware import version_of
from fleet.telemetry import get_logger, logged_errors
from fleet.time_limit import in_thread

LOOK_SECONDS: Final = 1.0
PAUSE_SECONDS: Final = 5.0

_Route = tuple[Path, str]

_log = get_logger(__name__)


class WatchedFile(NamedTuple):
    uuid: str
    path: Path  # QEMU writes to it
    root_pool: str
    has_variables: bool = True  # False: only the folder of `path` matters
    has_tpm: bool = False

    @property
    def route(self) -> _Route:
        pool_folder = self.path.parent.parent
        return (pool_folder, self.root_pool)


@dataclass(slots=True)
class _LastCopy:
    version: str | None = None  # None: it must be repeated
    ended_at: float = -math.inf


class VariableWatch:
    def __init__(
        self,
        list_files: Callable[[], Sequence[WatchedFile]],
        copy: Callable[[str], bool],
        monotonic: Callable[[], float] = time.monotonic,
        *,
        version: Callable[[WatchedFile], str | None] = lambda file: version_of(file.path),
    ) -> None:
        self.domains_changed = threading.Event()
        self.domains_changed.set()
        self._list_files = list_files
        self._copy = copy
        self._version = version
        self._monotonic = monotonic
        self._files: dict[WatchedFile, _LastCopy] = {}
        self._looks: dict[_Route, Future[None]] = {}

    def run(self, stop: threading.Event) -> None:
        while not stop.is_set():
            seconds = PAUSE_SECONDS
            with logged_errors(_log, "variables.not_watched", "variables.watch_broke"):
                self.step()
                seconds = LOOK_SECONDS
            stop.wait(seconds)

    def step(self) -> list[Future[None]]:
        """Begin a look on each route that is free, and return these looks."""
        if self.domains_changed.is_set():
            self._list_anew()
        free: dict[_Route, dict[WatchedFile, _LastCopy]] = defaultdict(dict)
        busy = {route for route, look in self._looks.items() if not look.done()}
        for file, last in self._files.items():
            if file.route not in busy:
                free[file.route][file] = last
        for route, files in free.items():
            self._looks[route] = in_thread("variables", partial(self._look, files))
        return [self._looks[route] for route in free]

    def _list_anew(self) -> None:
        self.domains_changed.clear()  # first, so that an event during the call counts
        try:
            self._files = {file: self._files.get(file, _LastCopy()) for file in self._list_files()}
        except Exception:
            self.domains_changed.set()
            raise

    def _look(self, files: Mapping[WatchedFile, _LastCopy]) -> None:
        began_at = self._monotonic()
        for file in sorted(files, key=lambda file: files[file].ended_at):
            last = files[file]
            if began_at < last.ended_at + PAUSE_SECONDS:
                return
            version = self._version(file)
            if version is not None and version == last.version:
                continue
            with logged_errors(_log, "guest.variables_not_saved", "guest.broke", instance_id=file.uuid):
                if self._copy(file.uuid):
                    last.version = version
            last.ended_at = self._monotonic()
            if last.ended_at >= began_at + LOOK_SECONDS:  # a guest that was passed over may have a change by now
                return
