"""Finds out whether an RBD pool can be used, and which pool it is.

A write waits in a full pool just as it waits for a dead OSD. Two further questions tell the cases apart:

| a small write | the monitors | a read | the pool is      |
|---------------|--------------|--------|------------------|
| works         |              |        | online           |
| waits         | call it full | works  | online, and full |
| fails         | other cases  |        | offline          |

A disk also needs the separate data pool, if there is any. So both pools get the write, and the worse state counts.
"""

import errno
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from fleet.model.storage.leftovers import AsideReason
from fleet.model.storage.pool_identity import devices_text, difference, identity_text
from fleet.model.storage.storage_pools import PoolSample
from fleet.storage.rbd.addresses import source_addresses
from fleet.storage.rbd.images import RbdImages
from fleet.storage.rbd.maps import PoolMap, osds_of_rule, pool_map_of, read_pool_map
from fleet.storage.rbd.names import GuestImage
from fleet.storage.rbd.notes import Note
from fleet.storage.rbd.space import DATA_POOL_SETTING, read_data_pool

MAP_SECONDS: Final = 55.0  # every fourth probe
INSPECTION_SECONDS: Final = 300.0
PROBE_OBJECTS: Final = 64  # they lie in different placement groups
OBJECT_SECONDS: Final = 20  # a little more than the time between two probes
_WAITS: Final = frozenset({errno.ETIMEDOUT, errno.ENOSPC, errno.EDQUOT})


class Probe:
    """The methods raise OSError. `home` has the identity of the pool in which this node last saw the fleet's guests."""

    def __init__(self, pool: str, images: RbdImages, fleet_id: str, home: Note) -> None:
        self.has_guests = False
        self.has_undeletable = False
        self.ceph_pools = [images.ceph_pool]  # a separate data pool comes last
        self._pool = pool
        self._images = images
        self._ceph = images.ceph
        self._fleet_id = fleet_id
        self._home = home
        self._object_number: int | None = None  # of the write that has not succeeded yet
        self._sample = PoolSample()
        self._maps: list[PoolMap] = []  # of `ceph_pools`
        self._map_at = float("-inf")
        self._inspect_at = float("-inf")

    def run(self) -> PoolSample:
        """For one thread. In a healthy pool, this is one write to each of Ceph's pools, and seldom more."""
        source_addresses(self._ceph.config_file)  # it names a faulty configuration better than Ceph does
        try:
            if self._sample.is_full or time.monotonic() >= self._map_at:
                self._follow_maps()
            if not self._sample.is_full:
                self._write()
        except OSError:
            self._map_at = float("-inf")
            self._inspect_at = float("-inf")
            raise
        addresses = source_addresses(self._ceph.config_file, self._maps[0].osd_addresses)
        return replace(self._sample, client_addresses=addresses)

    def require_readable(self) -> None:
        """Any thread may call this. It writes nothing."""
        self._images.names(anew=True)
        if self._home.read():
            self._checked_identity(read_pool_map(self._ceph, self._images.ceph_pool))

    def is_blocked(self) -> bool:
        """Any thread may call this, and it raises nothing. The client is new, so only its address can be blocked."""
        try:
            self._images.names(anew=True)
        except OSError as error:
            return error.errno == errno.ESHUTDOWN
        return False

    def _follow_maps(self) -> None:
        dump = self._ceph.json("ceph", "osd", "dump")
        maps = [pool_map_of(dump, self._images.ceph_pool)]
        identity = self._checked_identity(maps[0])
        try:
            data_pool = read_data_pool(self._images)
        except TimeoutError as error:  # this is the first call to an OSD
            if self._ceph.is_refused_by_osds(self._images.ceph_pool):
                raise self._lacking_capabilities("the OSDs") from error
            raise _silent_osds() from error
        self.ceph_pools = [self._images.ceph_pool]
        if data_pool != self._images.ceph_pool:
            self.ceph_pools.append(data_pool)
            maps.append(_usable_data_pool(dump, data_pool))
        if maps != self._maps or time.monotonic() >= self._inspect_at:
            self._inspect(identity, maps)
        elif self.has_undeletable:  # its warning should end soon after the purge, which any node may have made
            with suppress(OSError):  # a long listing must not take the pool offline
                self._list_images()
        self._map_at = time.monotonic() + MAP_SECONDS

    def _inspect(self, identity: str, maps: list[PoolMap]) -> None:
        try:
            self._list_images()
            if not maps[0].is_full:
                # `rbd rm` passes through the trash, and cannot create this object once the pool is full.
                with suppress(FileExistsError):
                    self._ceph.run("rados", "--pool", self._images.ceph_pool, "create", "rbd_trash")
        except TimeoutError as error:
            raise _silent_osds() from error
        osds = osds_of_rule(self._ceph.json("ceph", "osd", "crush", "dump"), maps[-1].crush_rule)
        self._sample = PoolSample(
            identity=identity,
            devices=devices_text(osds),
            is_full=any(pool_map.is_full for pool_map in maps),
            is_nearly_full=any(pool_map.is_nearly_full for pool_map in maps),
        )
        self._maps = maps
        self._inspect_at = time.monotonic() + INSPECTION_SECONDS

    def _list_images(self) -> None:
        images = list(filter(None, map(GuestImage.parse, self._images.names(anew=True))))
        self.has_guests = bool(images)
        self.has_undeletable = any(image.suffix.startswith(AsideReason.UNDELETABLE) for image in images)

    def _checked_identity(self, pool_map: PoolMap) -> str:
        """In another pool, the worker would take the disks of its guests for absent."""
        identity = identity_text(pool_map.fsid, pool_map.pool_id, self._fleet_id)
        home = self._home.read()
        if home and home != identity:
            there, here = difference(home, identity)
            remedy = (
                f"correct the settings, or if those disks are gone, run `fleet node mark-pool {self._pool} --again`"
            )
            raise OSError(errno.ESTALE, f"its disks have {there}, but the node now has {here}; {remedy}")
        return identity

    def _write(self) -> None:
        """A failed write is repeated on the same object, so that one dead placement group makes no pool flap.

        The clock chooses the object, so that all nodes meet that group together, and none seems to be broken alone.
        """
        if self._object_number is None:
            self._object_number = int(time.time() // OBJECT_SECONDS) % PROBE_OBJECTS
        rados_object = f"{self._images.prefix}probe.{self._object_number}"
        for ceph_pool in self.ceph_pools:
            try:
                self._ceph.run("rados", "--pool", ceph_pool, "put", rados_object, "-", stdin=b"probe")
            except OSError as error:
                if error.errno == errno.EPERM and ceph_pool != self._images.ceph_pool:
                    raise self._lacking_capabilities(f"the data pool {ceph_pool}") from error
                if error.errno not in _WAITS:
                    raise
                if not read_pool_map(self._ceph, ceph_pool).is_full:
                    raise _silent_osds() from error
                self._follow_maps()
                return
        self._object_number = None

    def _lacking_capabilities(self, subject: str) -> OSError:
        problem = f"client.{self._ceph.user} lacks the capabilities for {subject}"
        return OSError(errno.EPERM, f"{problem}; see `ceph auth caps`")


def _usable_data_pool(dump: Mapping[str, Any], data_pool: str) -> PoolMap:
    try:
        pool_map = pool_map_of(dump, data_pool)
    except OSError as error:
        raise OSError(errno.ENODEV, f"{error.strerror}, which {DATA_POOL_SETTING} names") from error
    if not pool_map.can_overwrite:
        remedy = f"run `ceph osd pool set {data_pool} allow_ec_overwrites true`"
        raise OSError(errno.ENOTSUP, f"its data pool {data_pool} allows no overwrites; {remedy}")
    return pool_map


def _silent_osds() -> OSError:
    return OSError(errno.ETIMEDOUT, "Ceph does not answer from its OSDs; see `ceph status`")
