"""The interface of a storage pool (ADR 46). `tests/contract/test_pool.py` tests every kind against it.

| class          | stands for                                    | comes from             |
|----------------|-----------------------------------------------|------------------------|
| `Pool`         | a pool, as one node sees it                   | `Pools`                |
| `GuestVolumes` | what one guest has in that pool               | `Pool.volumes`         |
| `Aside`        | disks that were taken from the guest and kept | `GuestVolumes.aside`   |
| `Staging`      | that pool's share of a restore                | `GuestVolumes.staging` |
| `Clone`        | a fork's copy that the pool makes itself      | `GuestVolumes.clone`   |

Getting one of these objects does no I/O. A pool that fails raises OSError, and never reports a disk as absent. Any
method but `require_online` may block, so callers ask that first. A change can be repeated after a kill, unless its
docstring says otherwise.

Another program can keep a pool from removing something, as with an RBD snapshot or an immutable file. `delete_all`,
`Aside.delete` and `Staging.remove` then set it aside as an `undeletable` leftover, and succeed.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from fleet.disk_stream.chain import Block
from fleet.model.base.units import GIB
from fleet.model.disks import DEFAULT_POOL, Disk
from fleet.model.domains.driver_errors import Fault, HypervisorError, StorageOffline, unfit_request
from fleet.model.nodes.findings import Finding
from fleet.model.operations.progress import Cancelled, Progress, never, no_progress
from fleet.model.storage.leftovers import PoolEntry, PoolPage
from fleet.model.storage.storage_pools import PoolSample
from fleet.storage.files import is_present
from fleet.storage.formats.qemu_img import Watch
from fleet.storage.home import TPM_STATE, VARIABLES
from fleet.storage.listings import shared_listings
from fleet.storage.volume import PendingVolume, Volume

NO_ANSWER: Final = "does not answer"
STAGING_PREFIX: Final = "restore-"
UNUSED_IMAGE_SECONDS: Final = 86_400  # how long a cache or a pool keeps an image that no disk needs

OpenInQemu = Callable[[Volume], str | None]  # returns why QEMU cannot open a network disk


class NotMarked(Exception):
    """Its text has the cause and the remedy."""


class ImageMissing(HypervisorError):
    """The pool has evicted its copy since `needs_image_file`. A repeat with the file succeeds."""

    def __init__(self, image: Path) -> None:
        super().__init__(Fault.REFUSED, f"image {image.stem} has just left the pool", transient=True, by_request=True)


def require_fits_image(disk_bytes: int, image_bytes: int) -> None:
    if disk_bytes < image_bytes:
        problem = f"a disk of {disk_bytes // GIB} GiB is too small for its image, which has {image_bytes / GIB:.1f} GiB"
        raise unfit_request(problem)


class QemuUser(NamedTuple):
    uid: int
    gid: int


class PoolSpace(NamedTuple):
    total_bytes: int
    free_bytes: int
    is_declared: bool = False  # the total is stated, or a cluster's, so NODE_SHARE does not divide it


class Aside(ABC):
    """No guest can open these disks, and they are listed as leftovers. The UEFI variables go with the root disk."""

    @abstractmethod
    def take_all(self) -> None:
        """Take everything that the guest has in the pool."""

    @abstractmethod
    def take(self, name: str, *, with_variables: bool = True) -> None:
        """A repeat leaves the disk that has replaced it. A disk taken without its variables gets no replacement."""

    @abstractmethod
    def has_whole(self, name: str) -> bool:
        """Whether the whole disk is here, so that whatever the guest has under its name is a replacement."""

    @abstractmethod
    def give_back(self, name: str) -> None:
        """Undo `take`. A disk that returns deletes its replacement."""

    @abstractmethod
    def rename(self, suffix: str) -> None:
        """Keep the disks under this unused suffix from now on."""

    @abstractmethod
    def delete(self) -> None:
        """Only for a `StaleCopy`. All other disks stay until a purge."""

    @abstractmethod
    def location(self, name: str | None = None) -> str | None:
        """Say where this disk is kept, or the whole without a name. None: it was not set aside."""


class Staging(ABC):
    """The durable steps from which `swap.py` builds a restore. All nodes of the pool see them.

    A *part* is the `basename` of a volume, or the name of a file in `GuestVolumes.folder`.
    """

    @abstractmethod
    def exists(self) -> bool: ...

    @abstractmethod
    def begin(self, record: str, content: bytes) -> None:
        """Create the staging with a record of that name. It fails if the staging exists."""

    @abstractmethod
    def read_record(self, record: str) -> bytes | None: ...

    @abstractmethod
    def rename_record(self, record: str, new_name: str) -> None:
        """This is atomic, and fails if the record is missing."""

    @abstractmethod
    def add(self, part: str, location: str) -> None:
        """Take over a temporary volume or file, once."""

    @abstractmethod
    def has(self, part: str) -> bool:
        """Whether the part was added, and is not completely installed."""

    @abstractmethod
    def install(self, part: str) -> None:
        """Replace the guest's part by the staged part, if there is one."""

    @abstractmethod
    def current_version(self, part: str) -> int | None:
        """Return a number that changes when the guest's own part is written. None: it has no such part."""

    @abstractmethod
    def delete_current(self, part: str) -> None: ...

    @abstractmethod
    def leave_receipt(self, outcome: str) -> None:
        """A receipt outlasts `remove`."""

    @abstractmethod
    def has_receipt(self, outcome: str) -> bool: ...

    @abstractmethod
    def remove(self) -> None: ...


class Clone(ABC):
    """The steps between `begin_copy` and `finish_copy`. Neither can be repeated: discard the copy, and begin another.

    What a kill leaves never prevents the deletion of the original.
    """

    @abstractmethod
    def capture(self, seconds: float) -> None:
        """Keep the original's content of this moment. Its guest is paused, so this fails after so many seconds."""

    @abstractmethod
    def fill(self, watch: Watch) -> None:
        """Give the copy that content, and make it independent of the original. This takes long."""


class GuestVolumes(ABC):
    """A `name` is that of a disk. A volume that QEMU has open is resized by QEMU, not by the pool."""

    pool: str
    folder: Path  # for the files that go with these disks: UEFI variables, scratch files, snapshots in transit
    obsolete_after_restore: tuple[str, ...] = ()  # the parts that a restored root disk leaves behind
    refuses_second_writer = True  # False: QEMU opens a disk that is in use, so ask `require_unused` first
    uses_image_file = True  # False: a root disk has no `base`, and needs no cached image once it exists
    folder_is_in_pool = True  # False: each node has its own, and other nodes see only the `saved_variables`

    @property
    def place(self) -> str:
        """Where the volumes are, for a message."""
        return str(self.folder)

    def folder_on_node(self, pool_folder: str) -> str:
        """Return `folder` as it is on a node with that `Pool.folder`. A migration takes the files there."""
        return str(Path(pool_folder, self.folder.name))

    @abstractmethod
    def names(self) -> set[str]:
        """Return the disks that have a volume."""

    @abstractmethod
    def find(self, name: str) -> list[Volume]:
        """A killed restore can leave two volumes of the root disk. Their `base` and `direct_io` are not read."""

    @abstractmethod
    def needs_image_file(self, image: Path) -> bool:
        """Whether this path in the image cache must exist for the root disk's `create`."""

    @abstractmethod
    def create(
        self,
        name: str,
        size_gb: int,
        *,
        image: Path | None = None,
        restored: bool = False,
        has_data: bool = False,
        progress: Progress = no_progress,
        cancelled: Cancelled = never,
    ) -> Volume:
        """Return a thin volume that reads as zeros, or as the image. An existing volume stays as it is.

        `restored`: the root disk comes from a snapshot; see `is_restored`. The pool may first copy the image, which
        takes long. Raises ImageMissing. A repeat needs the same `image`, to complete a create that was killed.
        `has_data`: the caller has found the volume of a finished create, so a damaged volume must not be made anew.
        """

    @abstractmethod
    def create_rescue(self, size_gb: int, image: Path | None, progress: Progress, cancelled: Cancelled) -> Volume:
        """Like `create`, for the temporary disk of a rescue. It is not among the `names`; `delete_all` includes it."""

    @abstractmethod
    def delete_rescue(self) -> None: ...

    @abstractmethod
    def make_durable(self) -> None:
        """Make the volumes that `create` has returned outlast a power cut. Their content is QEMU's concern."""

    @abstractmethod
    def holds(self, volume: Volume) -> bool:
        """Whether the location is among those of this guest and pool. This does no I/O."""

    @abstractmethod
    def exists(self, volume: Volume) -> bool: ...

    def way_back(self, name: str, volume: Volume | None = None) -> str:
        """Tell the operator how to bring back this missing disk. `volume` is that of the domain, if there is one."""
        return "put it back"

    @abstractmethod
    def is_restored(self, volume: Volume) -> bool:
        """Whether a root disk comes from a snapshot, and so no longer from its image."""

    @abstractmethod
    def size_bytes(self, volume: Volume) -> int:
        """Return the size that the guest sees."""

    @abstractmethod
    def occupied_bytes(self, volume: Volume) -> int: ...

    @abstractmethod
    def is_blank(self, volume: Volume) -> bool:
        """Whether a volume that is not in use has never been written. In doubt, False."""

    @abstractmethod
    def grow_blank(self, volume: Volume, size_gb: int) -> None:
        """Only for a data disk that `is_blank`."""

    @abstractmethod
    def require_room(self, size_bytes: int, reserved_bytes: int, content: str) -> None:
        """REFUSED if so much data would use the reserved space. The message names the `content`."""

    def require_writable(self, name: str | None = None) -> None:  # noqa: B027 - only a mirrored pool has replicas
        """REFUSED if this disk, or any disk without a name, is a replica that only another site may change."""

    @abstractmethod
    def require_unused(self, name: str | None = None) -> None:
        """DISK_LOCKED if a process on any host has this disk open, or any disk without a name, or has locked it."""

    @abstractmethod
    def delete(self, name: str) -> None: ...

    @abstractmethod
    def delete_all(self) -> None:
        """Delete the guest's volumes, markers, stagings and folder. What was set aside stays."""

    @shared_listings(anew=True)
    def release(self) -> None:
        """Leave a further pool after the last disk has gone, because a later delete does not know that pool."""
        # A running guest keeps its UEFI variables in the pool that its root disk has left.
        if self.pool != DEFAULT_POOL and not self.names() and not is_present(self.folder / VARIABLES):
            self.delete_all()

    @abstractmethod
    def save_variables(self, content: bytes) -> None:
        """Keep a packed `FirmwareState` beside the root disk, if there is one and not `folder_is_in_pool`."""

    @abstractmethod
    def saved_variables(self) -> bytes | None:
        """Return that copy. A restore replaces it, and it is set aside with the root disk."""

    def delete_variables(self) -> None:
        """Delete the file and the copy, with the state of a TPM."""
        (self.folder / VARIABLES).unlink(missing_ok=True)
        (self.folder / TPM_STATE).unlink(missing_ok=True)

    @abstractmethod
    def begin_copy(self, tag: str, disk: Disk, original: Volume) -> PendingVolume:
        """Begin the copy of another guest's volume in this pool. It has the base of the original, or no base."""

    def clone(self, tag: str, original: Volume) -> Clone | None:
        """None: QEMU must mirror the original into the temporary volume."""
        return None

    @abstractmethod
    def finish_copy(self, copy: PendingVolume) -> None:
        """Make the copy the disk, durably. It fails if the copy was discarded or finished."""

    @abstractmethod
    def copy_tags(self) -> list[str]:
        """List the unfinished copies. A tag is a part of the temporary volume's `basename`."""

    @abstractmethod
    def discard_copy(self, tag: str) -> None: ...

    @abstractmethod
    def take_in(
        self, disk: Disk, folder: Path, blocks: Iterable[Block], *, needed_bytes: int, reserved_bytes: int
    ) -> PendingVolume:
        """Write the blocks of a snapshot into a new volume of the disk's size, durably, for `Staging.add`.

        `folder` lies below `self.folder`. `needed_bytes` is the room that the blocks take. After any error, also of
        `blocks`, the volume waits for `discard_taken_in`.
        """

    @abstractmethod
    def discard_taken_in(self, folder: Path | None = None) -> None:
        """Delete the unstaged volumes that belong to this folder, or to all nodes. The caller removes the folder."""

    @abstractmethod
    def staging(self, name: str) -> Staging:
        """The name begins with STAGING_PREFIX."""

    @abstractmethod
    def staging_names(self) -> set[str]: ...

    @abstractmethod
    def aside(self, suffix: str) -> Aside: ...

    @abstractmethod
    def markers(self) -> set[str]:
        """Return the markers that any node has added until now; `markers.py` gives them their meaning."""

    @abstractmethod
    def add_marker(self, marker: str) -> None:
        """In a pool that can be local, this must work when it is full, so that a guest can migrate away."""

    @abstractmethod
    def remove_marker(self, marker: str) -> None: ...

    @abstractmethod
    def set_marker(self, marker: str | None) -> None:
        """Replace all markers by this marker, if any."""

    def label_marker(self, marker: str, label: str) -> None:
        """A missing marker stays missing. A pool that `refuses_second_writer` needs no labels."""
        raise OSError(f"pool {self.pool} keeps no labels")

    def marker_has_label(self, marker: str, label: str) -> bool:
        return False

    @contextmanager
    def setting_marker(self, marker: str) -> Iterator[None]:
        """`set_marker`. If the guest has nothing in the pool yet, it may run beside the block."""
        self.set_marker(marker)
        yield


class Pool(ABC):
    """Any thread may use it. An `entry` is the name of a `PoolEntry`."""

    name: str
    storage: str  # its name, if nodes share the pool
    folder: Path  # on this node; FOLDER/UUID is a guest's `GuestVolumes.folder`
    network_access = ""  # a `Volume.network_source` that shows this node's credentials; empty: the volumes are files
    first_probe_seconds = 3.0  # how long a daemon's first sample waits, before it calls the pool offline

    @abstractmethod
    def require_online(self) -> None:
        """Raises StorageOffline, within a time limit. This writes nothing. A full pool is online."""

    def require_unstalled(self) -> None:  # noqa: B027 - optional
        """Raises StorageOffline if QEMU is known to wait for the pool, also for room in it. This never blocks."""

    def is_blocked(self) -> bool:
        """Whether the storage says, just now, that it has blocked this host. Silence or another error is a no."""
        return False

    @abstractmethod
    def offline(self, cause: str) -> StorageOffline:
        """Return the error that names the pool, its place and this cause."""

    @abstractmethod
    def probe(self) -> PoolSample:
        """For sf-resources: write a little, within a time limit. Return the state, without figures and `storage`."""

    @abstractmethod
    def space(self) -> PoolSpace:
        """The figures may be as old as the node's last `guests_mb`."""

    @abstractmethod
    def guests_mb(self) -> int:
        """Return what the guests of all nodes occupy, without what was set aside."""

    @abstractmethod
    def has_undeletable(self) -> bool:
        """For sf-resources, after a `probe`: whether there is such a leftover. The answer may be five minutes old."""

    @abstractmethod
    def prepare(self, *, any_file_system: bool = False, again: bool = False) -> bool:
        """For `fleet node mark-pool`: put a further pool online. Return whether it changed. Raises NotMarked."""

    @abstractmethod
    def check(
        self, qemu: QemuUser | None, *, has_libvirt: bool, open_in_qemu: OpenInQemu | None = None
    ) -> Iterator[Finding]:
        """For `fleet node check`. `qemu` is None if QEMU has no user of its own, or if that is unknown."""

    @abstractmethod
    def volumes(self, uuid: str) -> GuestVolumes: ...

    @abstractmethod
    def images_of_aside_disks(self) -> set[Path] | None:
        """Return the cached images without which these disks cannot be read. None: they are unknown."""

    @abstractmethod
    def entries(self, start: str = "") -> PoolPage:
        """List what fleet has put into the pool, from the name `start` on. A footprint may be UNMEASURED."""

    def measure(self, entry: str) -> PoolEntry | None:
        """Return the entry with its footprint. None: it is gone."""
        return next((found for found in self.entries(entry.partition("/")[0]).entries if found.name == entry), None)

    @abstractmethod
    def locations_in(self, entry: str) -> list[str]:
        """Return the entry's volumes and files."""

    @abstractmethod
    def possible_use(self, locations: Sequence[str]) -> str | None:
        """Say why a process on some host may have one of these open."""

    @abstractmethod
    def require_unchanged(self, entry: str, stamp: str) -> None:
        """REFUSED if the entry has changed since it was listed with this stamp."""

    @abstractmethod
    def withdraw(self, entry: str, stamp: str, leftover_id: str) -> str:
        """Take an unchanged entry out of every guest's reach, quickly. Return the entry to `erase`."""

    @abstractmethod
    def erase(self, entry: str) -> None: ...
