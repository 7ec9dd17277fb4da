"""Finds out whether an RBD pool can be used, and which pool it is.

A write waits in a full pool just as it waits for a dead OSD. Two further questions tell the cases apart:

| a small write | the monitors | a read | the pool is      |
|---------------|--------------|--------|------------------|
| works         |              |        | online           |
| waits         | call it full | works  | online, and full |
| fails         | other cases  |        | offline          |
"""

import errno
import time
from contextlib import suppress
from dataclasses import replace
from typing import Final

from fleet.model.pool_identity import devices_text, difference, identity_text
from fleet.model.storage_pools import PoolSample
from fleet.storage.rbd.addresses import source_addresses
from fleet.storage.rbd.images import RbdImages
from fleet.storage.rbd.maps import PoolMap, osds_of_rule, read_pool_map
from fleet.storage.rbd.names import GuestImage
from fleet.storage.rbd.notes import Note

SURVEY_SECONDS: Final = 300.0
PROBE_OBJECTS: Final = 64  # they lie in different placement groups
_WAITS: Final = frozenset({errno.ETIMEDOUT, errno.ENOSPC, errno.EDQUOT})


class Probe:
    """The methods raise OSError. `home` has the identity of the pool in which this node last saw the fleet's guests."""

    def __init__(self, pool: str, images: RbdImages, fleet_id: str, home: Note) -> None:
        self.has_guests = False
        self._pool = pool
        self._images = images
        self._ceph = images.ceph
        self._fleet_id = fleet_id
        self._home = home
        self._writes = 0
        self._sample = PoolSample()
        self._osd_addresses: frozenset[str] = frozenset()
        self._survey_at = float("-inf")

    def run(self) -> PoolSample:
        """For one thread. In a healthy pool, this is one call, except for an occasional survey."""
        source_addresses(self._ceph.config_file)  # it names a faulty configuration better than Ceph does
        try:
            if self._sample.is_full or time.monotonic() >= self._survey_at:
                self._survey()
            if not self._sample.is_full:
                self._write()
        except OSError:
            self._survey_at = float("-inf")
            raise
        return replace(self._sample, client_addresses=source_addresses(self._ceph.config_file, self._osd_addresses))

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

    def _survey(self) -> None:
        pool_map = read_pool_map(self._ceph, self._images.ceph_pool)
        identity = self._checked_identity(pool_map)
        try:
            self.has_guests = any(map(GuestImage.parse, self._images.names(anew=True)))
            if not pool_map.is_full:
                # `rbd rm` passes through the trash, and cannot create this object once the pool is full.
                with suppress(FileExistsError):
                    self._ceph.run("rados", "--pool", self._images.ceph_pool, "create", "rbd_trash")
        except TimeoutError as error:
            raise _silent_osds() from error
        osds = osds_of_rule(self._ceph.json("ceph", "osd", "crush", "dump"), pool_map.crush_rule)
        self._sample = PoolSample(identity=identity, devices=devices_text(osds), is_full=pool_map.is_full)
        self._osd_addresses = pool_map.osd_addresses
        self._survey_at = time.monotonic() + SURVEY_SECONDS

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
        """A failed write is repeated on the same object, so that one dead placement group makes no pool flap."""
        rados_object = f"{self._images.prefix}probe.{self._writes % PROBE_OBJECTS}"
        try:
            self._ceph.run("rados", "--pool", self._images.ceph_pool, "put", rados_object, "-", stdin=b"probe")
        except OSError as error:
            if error.errno not in _WAITS:
                raise
            if not read_pool_map(self._ceph, self._images.ceph_pool).is_full:
                raise _silent_osds() from error
            self._survey()
        else:
            self._writes += 1


def _silent_osds() -> OSError:
    return OSError(errno.ETIMEDOUT, "Ceph does not answer from its OSDs; see `ceph status`")
