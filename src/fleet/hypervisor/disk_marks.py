"""Marks in a guest's folder, which prove whether two nodes see the same disk.

The destination of a migration writes a mark and the source looks for it. A clean-up deletes a folder only if it has
the node's own `copy` mark, so a wrong `NODE_STORAGE` fails the migration and never costs the disk. Marks are empty
files: a guest must be able to leave a full file system. Nodes are named by their migration URIs.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from fleet.hypervisor.contract import Fault, HypervisorError

_COPY: Final = "copy"
_SHARED: Final = "shared"
_NOT_SHARED: Final = "both nodes have the same NODE_STORAGE but do not share {}; check the mount of INSTANCES_PATH"
_UNDECLARED: Final = (
    "{} holds a disk of the guest already; give nodes that share this folder the same NODE_STORAGE, "
    "or remove the folder if it is an old copy"
)


@dataclass(frozen=True, slots=True)
class DiskMarks:
    """The marks of one guest's folder as `node` sees them. Each method may raise HypervisorError."""

    folder: Path
    node: str

    def is_own_copy(self) -> bool:
        """Whether the folder is proven to be used by no other node."""
        return _name(_COPY, self.node) in self._files()

    def creating(self) -> None:
        """Prepare a create on shared storage. A disk that another node began may be in use, and so loses its mark."""
        self._set(_COPY if self._is_free() else None)

    def receiving(self, *, shared: bool) -> None:
        """Prepare the destination: it must see the guest's disk exactly if the storage is `shared`."""
        if shared and not self._has_disk():
            raise HypervisorError(Fault.REFUSED, _NOT_SHARED.format(self.folder))
        if not shared and not self._is_free():
            raise HypervisorError(Fault.REFUSED, _UNDECLARED.format(self.folder))
        self._set(_SHARED if shared else _COPY)

    def sending(self, destination: str, *, shared: bool) -> None:
        """Prepare the source: it must see the destination's mark exactly if the storage is `shared`."""
        files = self._files()
        if shared:
            if _name(_SHARED, destination) not in files:
                raise HypervisorError(Fault.REFUSED, _NOT_SHARED.format(self.folder))
        elif files & {_name(_COPY, destination), _name(_SHARED, destination)}:
            self._set(None)
            raise HypervisorError(Fault.REFUSED, f"both nodes share {self.folder}; give them the same NODE_STORAGE")
        else:
            self._set(_COPY)

    def _has_disk(self) -> bool:
        return any(name.startswith("disk.") for name in self._files())

    def _is_free(self) -> bool:
        return not self._has_disk() or self.is_own_copy()

    def _files(self) -> set[str]:
        # Listing makes an NFS client ask its server; the look-up of one name may be answered from its cache.
        with _refusing():
            return {path.name for path in self.folder.iterdir()} if self.folder.exists() else set()

    def _set(self, kind: str | None) -> None:
        """Leave this node's mark of that kind, and no other."""
        kept = None if kind is None else self.folder / _name(kind, self.node)
        with _refusing():
            self.folder.mkdir(parents=True, exist_ok=True)
            for mark in set(self.folder.glob("*.mark")) - {kept}:
                mark.unlink(missing_ok=True)
            if kept is not None:
                kept.touch()


def _name(kind: str, node: str) -> str:
    return f"{kind}-{hashlib.sha256(node.encode()).hexdigest()[:16]}.mark"


@contextmanager
def _refusing() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise HypervisorError(Fault.REFUSED, f"{error.filename} cannot be used: {error.strerror}") from error
