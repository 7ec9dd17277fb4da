"""The base images of which root disks are clones. All nodes import and evict them, without a lock between nodes.

| name                | is                                                              |
|---------------------|-----------------------------------------------------------------|
| `base.draft.KEY`    | an import; the first to be renamed wins                         |
| `base.SHA256.BYTES` | a complete base                                                 |
| `base.retired.KEY`  | a base that got a clone during its eviction, and allows no more |

Ceph orders a clone and an eviction. Either the clone comes first, and Ceph refuses to remove the base, or the clone
fails, and its create imports the image again.
"""

import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from uuid import uuid4

from fleet.model.domains.driver_errors import raise_if_cancelled
from fleet.model.operations.progress import Cancelled, Progress, ProgressReport
from fleet.storage.files import is_present, no_room
from fleet.storage.formats import qemu_img
from fleet.storage.formats.qcow2 import stored_bytes, virtual_bytes
from fleet.storage.pool import UNUSED_IMAGE_SECONDS, ImageMissing, PoolSpace, require_fits_image
from fleet.storage.rbd.images import RbdImages
from fleet.storage.rbd.obstacles import REMOVAL_REFUSALS, obstacle_to_removal

NEW_BASE_SECONDS: Final = 600  # even without room, a base stays this long for the create that imported it
LOW_FREE_SHARE: Final = 0.2
_BASE: Final = "base."
_SECTOR_BYTES: Final = 512


@dataclass(slots=True)
class _Import:
    """Concurrent creates of one process wait for a single import, and show its progress."""

    lock: threading.Lock = field(default_factory=threading.Lock)
    percent: int = 0

    @contextmanager
    def turn(self, watch: qemu_img.Watch) -> Iterator[None]:
        while not self.lock.acquire(timeout=qemu_img.POLL_SECONDS):
            watch(self.percent)
        try:
            yield
        finally:
            self.percent = 0
            self.lock.release()


_imports: dict[tuple[RbdImages, Path], _Import] = {}


@dataclass(frozen=True, slots=True)
class BaseImages:
    """A `file` is the path SHA256.FORMAT in the node's image cache. Only an import needs it to exist."""

    images: RbdImages
    free_bytes: Callable[[], int]

    def find(self, file: Path, *, anew: bool = False) -> str | None:
        return next((name for name in self.images.names(anew=anew) if name.startswith(f"{_BASE}{file.stem}.")), None)

    def ensure_clone(self, name: str, size_bytes: int, file: Path, progress: Progress, cancelled: Cancelled) -> bool:
        """Create the clone unless it exists. Return whether it is new."""
        if name in self.images.names() and self._finish_clone(name, size_bytes):
            return False
        for _ in range(2):
            base = self.find(file) or self._import_once(file, progress, cancelled)
            base_bytes = int(base.rpartition(".")[2])
            require_fits_image(size_bytes, base_bytes)
            try:
                self.images.clone(base, name)
            except FileNotFoundError:
                self._retire(base)
                continue
            except FileExistsError:
                if self._finish_clone(name, size_bytes):
                    return False
                continue
            if size_bytes > base_bytes:
                self.images.grow(name, size_bytes)
            return True
        raise ImageMissing(file)

    def evict(self, min_age_seconds: float = UNUSED_IMAGE_SECONDS) -> int:
        """Remove the bases and drafts that have had no clone for so long. Return the bytes freed."""
        freed_bytes = 0
        for name in self.images.names(anew=True):
            if not name.startswith(_BASE):
                continue
            try:
                if self.images.clones(name) or time.time() - self.images.used_at_us(name) / 1e6 < min_age_seconds:
                    continue
                if obstacle_to_removal(self.images, name):  # a failed removal would leave it without its snapshot
                    continue
                own_bytes = self.images.own_bytes(name)
                self._remove(name)
                freed_bytes += own_bytes
            except FileNotFoundError:
                self.images.remove_if_broken(name)
            except OSError as error:
                if error.errno not in REMOVAL_REFUSALS:  # an import or a clone is using it
                    raise
        return freed_bytes

    def evict_for(self, space: PoolSpace) -> None:
        is_short_of_room = space.free_bytes <= space.total_bytes * LOW_FREE_SHARE
        self.evict(NEW_BASE_SECONDS if is_short_of_room else UNUSED_IMAGE_SECONDS)

    def _finish_clone(self, name: str, size_bytes: int) -> bool:
        """Complete what a killed create has left, or remove it and return False. A written disk stays as it is."""
        try:
            if self.images.own_bytes(name):
                return True
            info = self.images.info(name)
        except FileNotFoundError:
            self.images.remove_if_broken(name)
            return False
        base = None if info.parent is None else info.parent.name
        if base is None or info.id not in self.images.clones(base):
            self.images.remove(name)
            return False
        if info.size_bytes < size_bytes:
            self.images.grow(name, size_bytes)
        return True

    def _import_once(self, file: Path, progress: Progress, cancelled: Cancelled) -> str:
        running = _imports.setdefault((self.images, file), _Import())

        def watch(percent: int) -> None:
            running.percent = percent
            progress(ProgressReport("copying the image into the pool", percent, (100 - percent,)))
            raise_if_cancelled(cancelled)

        with running.turn(watch):
            return self.find(file, anew=True) or self._import(file, watch)

    def _import(self, file: Path, watch: qemu_img.Watch) -> str:
        if not is_present(file):
            raise ImageMissing(file)
        needed_bytes = stored_bytes(file)
        # Ceph's figure lags behind a removal.
        room_bytes = self.free_bytes()
        room_bytes += self.evict(UNUSED_IMAGE_SECONDS if room_bytes >= needed_bytes else NEW_BASE_SECONDS)
        if room_bytes < needed_bytes:
            raise no_room(f"Ceph's pool {self.images.ceph_pool}", needed_bytes, "the image")
        size_bytes = math.ceil(virtual_bytes(file) / _SECTOR_BYTES) * _SECTOR_BYTES
        base = f"{_BASE}{file.stem}.{size_bytes}"
        draft = f"{_BASE}draft.{uuid4().hex}"
        try:
            self.images.create(draft, size_bytes)
            self.images.fill(draft, file, file.suffix[1:], watch)
            self.images.seal(draft)
            with suppress(FileExistsError):
                self.images.rename(draft, base)
        finally:
            with suppress(OSError):  # an eviction removes it later
                if draft in self.images.names(anew=True):
                    self._remove(draft)
        return base

    def _retire(self, base: str) -> None:
        """Free the name. A clone finds its base by id, so this cannot harm even a new base of that name."""
        if base in self.images.names(anew=True):
            try:
                self.images.rename(base, f"{_BASE}retired.{uuid4().hex}")
            except FileNotFoundError:
                self.images.remove_if_broken(base)

    def _remove(self, base: str) -> None:
        self.images.unseal(base)
        self.images.remove(base)
