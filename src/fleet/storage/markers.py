"""The markers beside a guest's disks that detect shared storage."""

import hashlib
import socket
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains.driver_errors import HypervisorError, file_errors, refused
from fleet.storage.listings import shared_listings
from fleet.storage.pool import GuestVolumes

SWITCHED: Final = "switched."  # begins the markers of `switch_signs.py`, which name a disk and no node
_COPY: Final = "copy"
_SHARED: Final = "shared"
_DOMAIN: Final = "domain"
_NOT_SHARED: Final = "both nodes have the same {} but do not share {}; check {}"


@dataclass(frozen=True, slots=True)
class Markers:
    """Markers prove whether two nodes see the same disk.

    The destination of a migration adds a marker, and the source looks for it. A clean-up deletes disks only if they
    have the node's own `copy` marker, so a wrong `NODE_STORAGE` fails the migration and never destroys a disk.

    Any marker also says that its node may have the domain, whatever the ledger says (`agent/engine/safeguard.py`).
    """

    volumes: GuestVolumes
    node: str  # its migration URI

    def is_own_copy(self) -> bool:
        return _marker(_COPY, self.node) in self._present()

    @shared_listings()
    def creating(self) -> None:
        """Prepare a create on shared storage."""
        with file_errors("the guest's folder cannot be used"):
            self.volumes.set_marker(self.for_create())

    def for_create(self) -> str:
        """A disk that another node began may be in use, and so is no `copy`."""
        # A shared home may hold no disk. Only the marker of `receiving` then shows that an evacuation found it there.
        is_taken_over = not self._present().isdisjoint(_marker(kind, self.node) for kind in (_SHARED, _DOMAIN))
        kind = _COPY if self._is_free() and not is_taken_over else _DOMAIN
        return _marker(kind, self.node)

    @shared_listings()
    def add_domain(self) -> None:
        if self.has_disk():
            self.volumes.add_marker(_marker(_DOMAIN, self.node))

    def foreign_keys(self) -> list[str]:
        own_names = {_marker(kind, self.node) for kind in (_COPY, _SHARED, _DOMAIN)}
        return sorted({name.partition("-")[2] for name in self._present() - own_names})

    def disown(self) -> None:
        """The folder has, or is about to get, a disk that is no copy."""
        self._set(None)

    @shared_listings()
    def receiving(self, names: Iterable[str], *, shared: bool) -> None:
        """Prepare the destination: it must see the disks of these names exactly if the storage is `shared`."""
        with file_errors("the guest's folder cannot be used"):
            missing = [name for name in names if shared and not self.volumes.find(name)]
        if missing and (self.has_disk() or self.foreign_keys()):  # the folder is there, so the mount is hardly at fault
            raise refused(
                f"the file of disk {missing[0]} is missing; {self.volumes.way_back(missing[0])}, or if the guest's "
                f"node has it, check that both nodes mount the same storage for pool {self.volumes.pool}"
            )
        if missing:
            raise self._not_shared()
        if not shared and not self._is_free():
            raise refused(
                f"{self.volumes.place} holds a disk of the guest already; give nodes that share this folder the same "
                f"{self._setting}, or purge the old copy, which `fleet storage leftovers` lists"
            )
        self._set(_SHARED if shared else _COPY)

    def sending(self, destination: str, *, shared: bool) -> None:
        """Prepare the source: it must see the destination's marker exactly if the storage is `shared`."""
        present = self._present()
        if shared:
            if _marker(_SHARED, destination) not in present:
                raise self._not_shared()
        elif present & {_marker(_COPY, destination), _marker(_SHARED, destination)}:
            self._set(None)
            raise refused(f"both nodes share {self.volumes.place}; give them the same {self._setting}")
        else:
            self._set(_COPY)

    def add_receipt(self, destination: str, key: str) -> None:
        """Tell the destination that the guest has left with the copy `key`. The receipt goes with its marker."""
        with file_errors("the migration's receipt cannot be written"):
            self.volumes.label_marker(_marker(_SHARED, destination), key)

    def has_receipt(self, key: str) -> bool:
        with file_errors("the migration's receipt cannot be read"):
            return self.volumes.marker_has_label(_marker(_SHARED, self.node), key)

    @property
    def _setting(self) -> str:
        pool = self.volumes.pool
        return "NODE_STORAGE" if pool == DEFAULT_POOL else f"@STORAGE for {pool} in NODE_STORAGE_POOLS"

    def _not_shared(self) -> HypervisorError:
        mount = "INSTANCES_PATH" if self.volumes.pool == DEFAULT_POOL else self.volumes.folder.parent
        suspect = f"the mount of {mount}" if self.volumes.folder_is_in_pool else "the pool with `fleet node check`"
        return refused(_NOT_SHARED.format(self._setting, self.volumes.place, suspect))

    def has_disk(self) -> bool:
        with file_errors("the guest's folder cannot be used"):
            return bool(self.volumes.names())

    def _is_free(self) -> bool:
        return not self.has_disk() or self.is_own_copy()

    def _present(self) -> set[str]:
        with file_errors("the guest's folder cannot be used"):
            return {marker for marker in self.volumes.markers() if not marker.startswith(SWITCHED)}

    def _set(self, kind: str | None) -> None:
        """Replace all markers by this node's marker of that kind, if any."""
        kept = None if kind is None else _marker(kind, self.node)
        with file_errors("the guest's folder cannot be used"):
            self.volumes.set_marker(kept)


def _marker(kind: str, node: str) -> str:
    if kind == _DOMAIN and not node:  # nodes without a migration URI still evacuate to each other
        node = socket.gethostname()
    return f"{kind}-{marker_key(node)}"


def marker_key(migration_uri: str) -> str:
    return hashlib.sha256(migration_uri.encode()).hexdigest()[:16]
