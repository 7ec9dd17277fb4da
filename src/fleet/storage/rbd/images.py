"""One fleet's images in a Ceph pool. Every name here lacks the prefix `fleet-ID.`, so no call reaches another image.

A change by `rbd` is several writes. This is what a kill between them leaves:

| command | leaves                                                     | mended by                               |
|---------|------------------------------------------------------------|-----------------------------------------|
| create  | a listed name that does not open                           | `ensure`, `remove`                      |
| rm      | the same                                                   | the same                                |
| clone   | the same, or a blank image that its base does not know     | `bases.py`                              |
| mv      | an *alias*: an unlisted name that opens the image          | the next change that needs that name    |

`rbd rm` of an alias would delete the image's data. So callers remove and rename only names that were listed `anew`.
"""

import calendar
import errno
import re
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, NamedTuple
from xml.etree import ElementTree as ET

from fleet.disk_stream.chain import Block
from fleet.model.domains.driver_errors import HypervisorError, refused, unfit_request
from fleet.model.storage.pool_setting import CEPH_SECRET_UUID
from fleet.storage.formats import qemu_img
from fleet.storage.listings import Listing
from fleet.storage.rbd.commands import CALL_SECONDS, Ceph, side_by_side, summary_of
from fleet.storage.rbd.diff_stream import OBJECT_BYTES, diff_stream
from fleet.storage.rbd.mirroring import Client, MirrorRole, mirror_clients, role_of
from fleet.storage.volume import Volume

REMOVE_SECONDS: Final = 3600.0  # a large disk has a million objects; each request has its own timeout
FLATTEN_SECONDS: Final = 7 * 86_400.0  # the fork's own deadline ends a flatten that does not advance
# The object map makes `du` and `rm` quick, and needs the lock. That lock excludes no second writer.
_DISK_FEATURES: Final = ("--image-feature", "layering,exclusive-lock,object-map,fast-diff,deep-flatten")
_NOTE_FEATURES: Final = ("--image-feature", "layering")
WRITES_AT_ONCE: Final = 6  # each holds an object in memory
BASE_SNAPSHOT: Final = "base"
_MTIME: Final = re.compile(r"mtime (\d{4}-\d\d-\d\d.\d\d:\d\d:\d\d)\.(\d{6})")


class Parent(NamedTuple):
    name: str | None  # None: an admin has moved it to the trash, or out of this fleet's names
    overlap_bytes: int  # the clone reads at most this much from it


class ImageInfo(NamedTuple):
    id: str
    size_bytes: int
    parent: Parent | None  # the base of a clone
    snapshot_count: int  # also those that Ceph hides, and keeps for a clone or a group
    group: str | None
    is_migrating: bool  # by `rbd migration`
    mirror_role: MirrorRole = MirrorRole.NONE


class Lock(NamedTuple):
    id: str
    holder: str


class RbdImages:
    """Any thread may use it. The methods raise OSError, and FileNotFoundError only for a missing image."""

    def __init__(self, ceph: Ceph, ceph_pool: str, fleet_id: str) -> None:
        self.ceph = ceph
        self.ceph_pool = ceph_pool
        self.prefix = f"fleet-{fleet_id}."
        self.listing = Listing(self._list)

    def location(self, name: str) -> str:
        return f"{self.ceph_pool}/{self.prefix}{name}"

    def name_at(self, location: str) -> str:
        if not location.startswith(self.location("")):
            raise OSError(errno.EINVAL, f"it is no image of this fleet in {self.ceph_pool}", location)
        return location.removeprefix(self.location(""))

    def volume(self, name: str) -> Volume:
        """The source names no monitor, so a definition outlasts a change of their addresses."""
        source = ET.Element("source", protocol="rbd", name=self.location(name))
        ET.SubElement(source, "config", file=self.ceph.config_file)
        auth = ET.SubElement(source, "auth", username=self.ceph.user)
        ET.SubElement(auth, "secret", type="ceph", uuid=CEPH_SECRET_UUID)
        return Volume(location=self.location(name), format="raw", network_source=ET.tostring(source, "unicode"))

    def qemu_name(self, name: str) -> str:
        """Name the image on the command line of qemu-img."""
        options = [f"{option}=" + re.sub(r"([:\\])", r"\\\1", value) for option, value in self.ceph.options().items()]
        return ":".join(["rbd", self.location(name), *options])

    def names(self, *, anew: bool = False) -> list[str]:
        """`anew`: also inside `shared_listings`."""
        return self.listing.names(anew=anew)

    def info(self, name: str) -> ImageInfo:
        fields = self.ceph.json("rbd", "info", self.location(name))
        return ImageInfo(
            id=fields["id"],
            size_bytes=fields["size"],
            parent=self._parent(fields["parent"]) if "parent" in fields else None,
            snapshot_count=fields["snapshot_count"],
            group=fields.get("group"),
            is_migrating="migrating" in fields["features"],
            mirror_role=role_of(fields),
        )

    def mirror_role(self, name: str) -> MirrorRole:
        try:
            return self.info(name).mirror_role
        except FileNotFoundError:
            return MirrorRole.NONE

    def opens(self, name: str) -> bool:
        try:
            self.info(name)
        except FileNotFoundError:
            return False
        return True

    def own_bytes(self, name: str) -> int:
        """Return the size of the objects that were written, without those of a base."""
        return sum(row["used_size"] for row in self.ceph.json("rbd", "du", self.location(name))["images"])

    def watchers(self, name: str) -> list[str]:
        """Return the addresses of the clients that have it open, except for a mirror that only reads it.

        Ceph drops a blocked client, and a silent client.
        """
        try:
            status = self.ceph.json("rbd", "status", self.location(name))
        except FileNotFoundError:
            return []
        clients = [Client(watcher["client"], watcher["address"]) for watcher in status["watchers"]]
        is_mirrored = bool(clients) and self.mirror_role(name) is MirrorRole.PRIMARY
        readers = mirror_clients(self.ceph, self.ceph_pool) if is_mirrored else set()
        return [client.address for client in clients if client not in readers]

    def locks(self, name: str) -> list[Lock]:
        """Unlike a watcher, a lock outlasts its client."""
        try:
            rows = self.ceph.json("rbd", "lock", "ls", self.location(name))
        except FileNotFoundError:
            return []
        return [Lock(row["id"], row["locker"]) for row in rows]

    def changed_at_us(self, name: str) -> int:
        """Return when it was created or written. A rename keeps this time, and a writer renews it once a minute."""
        text = self.ceph.json("rbd", "info", self.location(name))["modify_timestamp"]
        return calendar.timegm(time.strptime(text)) * 1_000_000

    def locked_at_us(self, name: str) -> int:
        """Return a time that no writer leaves unchanged, because it locks the object map. So does a rename."""
        image_id = self.info(name).id
        try:
            return self._mtime_us(f"rbd_object_map.{image_id}")
        except FileNotFoundError:
            return self._mtime_us(f"rbd_header.{image_id}")

    def used_at_us(self, base: str) -> int:
        """Return when it was last opened for writing, or got or lost a clone."""
        return self._mtime_us(f"rbd_header.{self.info(base).id}")

    def clones(self, base: str) -> list[str]:
        """Return the ids of its clones, in all pools and in the trash."""
        return [child["id"] for child in self.ceph.json("rbd", "children", "--all", self.location(base))]

    def own_clones(self, name: str) -> list[str]:
        """Return the names of its clones among these images."""
        children = self.ceph.json("rbd", "children", "--all", self.location(name))
        locations = {f"{child['pool']}/{child['image']}" for child in children}
        return [clone for clone in self.names(anew=True) if self.location(clone) in locations]

    def snapshots(self, name: str) -> list[str]:
        return [snapshot["name"] for snapshot in self.ceph.json("rbd", "snap", "ls", self.location(name))]

    def read(self, name: str) -> bytes:
        return self.ceph.run("rbd", "export", "--no-progress", self.location(name), "-")

    def create(self, name: str, size_bytes: int) -> None:
        self._add(name, "create", *_DISK_FEATURES, "--size", f"{size_bytes}B")

    def ensure(self, name: str, size_bytes: int) -> bool:
        """Create the image unless it exists. Return whether it is new."""
        if name in self.names():
            if self.opens(name):
                return False
            self.remove_if_broken(name)
        try:
            self.create(name, size_bytes)
        except FileExistsError:
            return False
        return True

    def touch(self, name: str) -> None:
        """Create an empty image, of which only the name matters."""
        with suppress(FileExistsError):
            self._add(name, "create", *_NOTE_FEATURES, "--size", "0")

    def add_label(self, name: str, label: str) -> None:
        self.ceph.run("rbd", "image-meta", "set", self.location(name), label, "yes")

    def has_label(self, name: str, label: str) -> bool:
        try:
            self.ceph.run("rbd", "image-meta", "get", self.location(name), label)
        except FileNotFoundError:  # the image or the label
            return False
        return True

    def write(self, name: str, content: bytes) -> None:
        """Create a small image. A kill leaves it incomplete, so give it a temporary name."""
        self._add(name, "import", "--no-progress", *_NOTE_FEATURES, "-", stdin=content)

    def fill(self, name: str, file: Path, file_format: str, watch: qemu_img.Watch) -> None:
        """Copy a checked file into a blank image. Raises HypervisorError."""

        def failure(stderr: str) -> HypervisorError:
            # A tenant can import clusters that do not unpack. That must not count against the node.
            if "error while reading" in stderr:
                return unfit_request(summary_of(stderr))
            detail = summary_of(stderr.replace(self.qemu_name(name), self.location(name)))
            return refused(f"Ceph's pool {self.ceph_pool} is full or cannot be written: {detail}")

        qemu_img.fill(file, file_format, self.qemu_name(name), watch, failure)

    def write_blocks(self, name: str, blocks: Iterable[Block]) -> None:
        """Fill a blank image. Without a cache, each failed write is reported."""
        options = ("--rbd_cache=false", "--rbd_concurrent_management_ops", str(WRITES_AT_ONCE))
        whole_writes = ("--sparse-size", str(OBJECT_BYTES))  # by default, each page of zeros splits a write
        source = "/dev/stdin"  # with `-`, it would wait for each write before it begins the next
        arguments = ("import-diff", "--no-progress", *options, *whole_writes, source, self.location(name))
        self.ceph.run("rbd", *arguments, feed=diff_stream(blocks))

    def seal(self, parent: str, snapshot: str = BASE_SNAPSHOT, seconds: float = CALL_SECONDS) -> None:
        """Take the snapshot that `clone` needs."""
        self.ceph.run("rbd", "snap", "create", f"{self.location(parent)}@{snapshot}", seconds=seconds)

    def unseal(self, parent: str, snapshot: str = BASE_SNAPSHOT) -> None:
        """Allow no further clone. Ceph keeps the snapshot's data, and the parent, until the last clone has gone."""
        with suppress(FileNotFoundError):
            self.ceph.run("rbd", "snap", "rm", "--no-progress", f"{self.location(parent)}@{snapshot}")

    def clone(self, parent: str, name: str, snapshot: str = BASE_SNAPSHOT) -> None:
        self._add(name, "clone", "--rbd-default-clone-format", "2", f"{self.location(parent)}@{snapshot}")

    def flatten(self, name: str, watch: qemu_img.Watch) -> None:
        """Copy the data of all its parents into a clone. A repeat fails."""
        self.ceph.run("rbd", "flatten", self.location(name), seconds=FLATTEN_SECONDS, watch=watch)

    def grow(self, name: str, size_bytes: int) -> None:
        """Not for an image that QEMU has open. `rbd` refuses to shrink it."""
        try:
            self.ceph.run("rbd", "resize", "--no-progress", "--size", f"{size_bytes}B", self.location(name))
        except OSError as error:
            if error.errno != errno.EINVAL or self.info(name).size_bytes < size_bytes:
                raise

    def rename(self, name: str, new_name: str) -> None:
        """This never replaces an image, and blocks in a full pool."""
        try:
            self._add(new_name, "mv", self.location(name))
        finally:
            self.listing.invalidate()

    def remove(self, name: str) -> None:
        """This works in a full pool. EBUSY: a client has the image open. `obstacles.py` has other refusals."""
        try:
            self.ceph.run("rbd", "rm", "--no-progress", self.location(name), seconds=REMOVE_SECONDS)
        except FileNotFoundError as error:
            if name in self.names(anew=True):  # as in a full pool that lacks the object `rbd_trash`
                raise OSError(errno.EIO, f"Ceph has kept the image ({error.strerror})", error.filename) from error
        finally:
            self.listing.invalidate()

    def remove_all(self, names: Iterable[str]) -> None:
        side_by_side(self.remove, names)

    def remove_if_broken(self, name: str) -> None:
        if name in self.names(anew=True) and not self.opens(name):
            self.remove(name)

    def _parent(self, fields: Mapping[str, Any]) -> Parent:
        location = "/".join(filter(None, (fields["pool"], fields["pool_namespace"], fields["image"])))
        has_own_name = location.startswith(self.location("")) and not fields["trash"]
        return Parent(self.name_at(location) if has_own_name else None, fields["overlap"])

    def _list(self) -> list[str]:
        names = set(self.ceph.json("rbd", "ls", self.ceph_pool))  # a killed removal can list a name twice
        return [name.removeprefix(self.prefix) for name in names if name.startswith(self.prefix)]

    def _add(self, name: str, *arguments: str, stdin: bytes = b"") -> None:
        """Run a command whose last argument is a new name."""
        try:
            self.ceph.run("rbd", *arguments, self.location(name), stdin=stdin)
        except FileExistsError:
            is_open = bool(self.watchers(name))  # as it is during a rename, so this is read before the listing
            if name in self.names(anew=True):
                raise
            if is_open:
                raise OSError(errno.EBUSY, "another client is renaming the image", self.location(name)) from None
            with suppress(FileNotFoundError):
                self.ceph.run("rados", "--pool", self.ceph_pool, "rm", f"rbd_id.{self.prefix}{name}")
            self.ceph.run("rbd", *arguments, self.location(name), stdin=stdin)
        self.listing.note_added(name)

    def _mtime_us(self, rados_object: str) -> int:
        found = _MTIME.search(self.ceph.run("rados", "--pool", self.ceph_pool, "stat2", rados_object).decode())
        if found is None:
            raise OSError(errno.EPROTO, "the answer of `rados stat2` has no time", rados_object)
        seconds = int(datetime.fromisoformat(found[1]).replace(tzinfo=UTC).timestamp())
        return seconds * 1_000_000 + int(found[2])
