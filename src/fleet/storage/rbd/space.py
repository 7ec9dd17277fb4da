"""The size of an RBD pool, and the part of its data that belongs to the fleet's guests. All figures are net bytes."""

import errno
import json
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future, wait
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from fleet.model.base.units import GIB, MIB
from fleet.storage.pool import PoolSpace
from fleet.storage.rbd.images import RbdImages
from fleet.storage.rbd.names import GuestImage
from fleet.telemetry import get_logger
from fleet.time_limit import in_thread

DATA_POOL_SETTING: Final = "rbd_default_data_pool"
OBJECT_BYTES: Final = 4 * MIB
CENSUS_VALID_SECONDS: Final = 900.0
CENSUS_SECONDS_MAX: Final = 600.0
CENSUS_WAIT_SECONDS: Final = 10.0

_log = get_logger(__name__)


def read_data_pool(images: RbdImages) -> str:
    """Return Ceph's pool that gets the data of new images. The file, the monitors or the pool can name it."""
    settings = images.ceph.json("rbd", "config", "pool", "list", images.ceph_pool)
    values = {setting["name"]: setting["value"] for setting in settings}
    return values.get(DATA_POOL_SETTING) or images.ceph_pool


def read_stats(images: RbdImages) -> Mapping[str, int]:
    data_pool = read_data_pool(images)
    for pool in images.ceph.json("ceph", "df", "detail")["pools"]:
        if pool["name"] == data_pool and (pool["stats"]["stored"] or pool["stats"]["max_avail"]):
            return dict(pool["stats"])
    raise OSError(errno.ENODATA, f"`ceph df` has no figures for {data_pool}; see whether a manager runs")


def space_of(stats: Mapping[str, int], declared_gb: int | None) -> PoolSpace:
    """`max_avail` ignores the quotas, and a quota acts late, so a pool can be above it."""
    stored_bytes = stats["stored"]
    rooms = [stats["max_avail"]]
    if stats["quota_bytes"]:
        rooms.append(stats["quota_bytes"] - stored_bytes)
    if stats["quota_objects"]:
        rooms.append((stats["quota_objects"] - stats["objects"]) * OBJECT_BYTES)
    if declared_gb is None:
        return PoolSpace(max(0, stored_bytes + min(rooms)), max(0, min(rooms)), is_declared=True)
    rooms.append((declared_gb - stored_bytes // GIB) * GIB)
    return PoolSpace(declared_gb * GIB, max(0, min(rooms)), is_declared=True)


class Census(NamedTuple):
    taken_at: float = 0
    stored_bytes: int = 0
    guests_bytes: int = 0
    others_bytes: int = 0  # bases, disks that were set aside, and the images of other users

    def holds_for(self, stored_bytes: int) -> bool:
        is_recent = abs(time.time() - self.taken_at) < CENSUS_VALID_SECONDS
        return is_recent and abs(stored_bytes - self.stored_bytes) < max(GIB, stored_bytes // 100)


def census_of(rows: Iterable[Mapping[str, Any]], prefix: str, stored_bytes: int) -> Census:
    guests_bytes = 0
    others_bytes = 0
    for row in rows:
        image = GuestImage.parse(row["name"].removeprefix(prefix)) if row["name"].startswith(prefix) else None
        if image is None or image.suffix:
            others_bytes += row["used_size"]
        else:
            guests_bytes += row["used_size"]
    return Census(taken_at=time.time(), stored_bytes=stored_bytes, guests_bytes=guests_bytes, others_bytes=others_bytes)


class GuestsShare:
    """`rbd du` reads every image of the pool. So a node leaves its result in the pool, for the other nodes."""

    def __init__(self, images: RbdImages, evict: Callable[[], object]) -> None:
        """`evict` precedes each scan. Unused bases lower the limit, and a refused create imports nothing."""
        self._images = images
        self._evict = evict
        self._rados = partial(images.ceph.run, "rados", "--pool", images.ceph_pool)
        self._object = f"{images.prefix}census"
        self._census = Census()
        self._renewal: Future[None] | None = None

    def of(self, stored_bytes: int) -> int:
        """In doubt, data counts as foreign, which lowers the limit. `rbd du` rounds up to whole objects."""
        if not self._census.holds_for(stored_bytes) and (self._renewal is None or self._renewal.done()):
            self._renewal = in_thread("census", partial(self._renew, stored_bytes))
            wait([self._renewal], CENSUS_WAIT_SECONDS)
        census = self._census
        return max(0, min(census.guests_bytes, stored_bytes - census.others_bytes))

    def _renew(self, stored_bytes: int) -> None:
        with suppress(OSError, TypeError, ValueError):
            shared = Census(*map(int, json.loads(self._rados("get", self._object, "-"))))
            self._census = max(self._census, shared)
        if self._census.holds_for(stored_bytes):
            return
        ceph_pool = self._images.ceph_pool
        try:
            self._evict()
        except OSError as error:
            _log.warning("pool.bases_not_evicted", pool=ceph_pool, reason=str(error))
        try:
            rows = self._images.ceph.json("rbd", "du", "--pool", ceph_pool, seconds=CENSUS_SECONDS_MAX)["images"]
        except OSError as error:
            _log.warning("pool.not_measured", pool=ceph_pool, reason=str(error))
            return
        self._census = census_of(rows, self._images.prefix, stored_bytes)
        with suppress(OSError):  # the pool may be full
            self._rados("put", self._object, "-", stdin=json.dumps(self._census).encode())
