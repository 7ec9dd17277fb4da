"""The marks in a guest's folder that detect shared storage."""

import hashlib
import socket
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from fleet.model.disks import DEFAULT_POOL
from fleet.model.driver_errors import HypervisorError, file_errors, refused
from fleet.storage.directory.disk_files import all_disk_files, files_of, make_folder
from fleet.storage.files import files_in

_COPY: Final = "copy"
_SHARED: Final = "shared"
_DOMAIN: Final = "domain"
_NOT_SHARED: Final = "both nodes have the same {} but do not share {}; check the mount of {}"


@dataclass(frozen=True, slots=True)
class Markers:
    """Marker files that prove whether two nodes see the same disk.

    The destination of a migration writes a mark and the source looks for it. A clean-up deletes a folder only if it has
    the node's own `copy` mark, so a wrong `NODE_STORAGE` fails the migration and never destroys the disk. Marks are
    empty files, because a guest must be able to leave a full file system.

    Any mark also says that its node may have the domain, whatever the ledger says (`agent/safeguard.py`).
    """

    folder: Path
    node: str  # its migration URI
    pool: str = DEFAULT_POOL

    def is_own_copy(self) -> bool:
        return _mark_name(_COPY, self.node) in self._files()

    def creating(self) -> None:
        """Prepare a create on shared storage. A disk that another node began may be in use, and so is no `copy`."""
        self._set(_COPY if self._is_free() else _DOMAIN)

    def add_domain(self) -> None:
        if self.has_disk():
            (self.folder / _mark_name(_DOMAIN, self.node)).touch()

    def foreign_keys(self) -> list[str]:
        own_names = {_mark_name(kind, self.node) for kind in (_COPY, _SHARED, _DOMAIN)}
        names = [name for name in self._files() - own_names if name.endswith(".mark")]
        return sorted({name.removesuffix(".mark").partition("-")[2] for name in names})

    def disown(self) -> None:
        """The folder has, or is about to get, a disk that is no copy."""
        self._set(None)

    def receiving(self, names: Iterable[str], *, shared: bool) -> None:
        """Prepare the destination: it must see the disks of these names exactly if the storage is `shared`."""
        with file_errors("the guest's folder cannot be used"):
            if shared and not all(files_of(self.folder, name) for name in names):
                raise self._not_shared()
        if not shared and not self._is_free():
            raise refused(
                f"{self.folder} holds a disk of the guest already; give nodes that share this folder the same "
                f"{self._setting}, or purge the old copy, which `fleet storage leftovers` lists"
            )
        self._set(_SHARED if shared else _COPY)

    def sending(self, destination: str, *, shared: bool) -> None:
        """Prepare the source: it must see the destination's mark exactly if the storage is `shared`."""
        files = self._files()
        if shared:
            if _mark_name(_SHARED, destination) not in files:
                raise self._not_shared()
        elif files & {_mark_name(_COPY, destination), _mark_name(_SHARED, destination)}:
            self._set(None)
            raise refused(f"both nodes share {self.folder}; give them the same {self._setting}")
        else:
            self._set(_COPY)

    @property
    def _setting(self) -> str:
        return "NODE_STORAGE" if self.pool == DEFAULT_POOL else f"@STORAGE for {self.pool} in NODE_STORAGE_POOLS"

    def _not_shared(self) -> HypervisorError:
        mount = "INSTANCES_PATH" if self.pool == DEFAULT_POOL else self.folder.parent
        return refused(_NOT_SHARED.format(self._setting, self.folder, mount))

    def has_disk(self) -> bool:
        with file_errors("the guest's folder cannot be used"):
            return bool(all_disk_files(self.folder))

    def _is_free(self) -> bool:
        return not self.has_disk() or self.is_own_copy()

    def _files(self) -> set[str]:
        # Listing makes an NFS client ask its server; the look-up of one name may be answered from its cache.
        with file_errors("the guest's folder cannot be used"):
            return {path.name for path in files_in(self.folder)}

    def _set(self, kind: str | None) -> None:
        """Replace all marks by this node's mark of that kind, if any."""
        kept = None if kind is None else self.folder / _mark_name(kind, self.node)
        with file_errors("the guest's folder cannot be used"):
            make_folder(self.folder)
            for mark in set(files_in(self.folder, "*.mark")) - {kept}:
                mark.unlink(missing_ok=True)
            if kept is not None:
                kept.touch()


def _mark_name(kind: str, node: str) -> str:
    if kind == _DOMAIN and not node:  # nodes without a migration URI still evacuate to each other
        node = socket.gethostname()
    return f"{kind}-{marker_key(node)}.mark"


def marker_key(migration_uri: str) -> str:
    return hashlib.sha256(migration_uri.encode()).hexdigest()[:16]
