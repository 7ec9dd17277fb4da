"""The folder in a guest's folder that holds a snapshot on its way from or to the node."""

import hashlib
import shutil
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from uuid import uuid4

from fleet.hypervisor.contract import file_errors

_PREFIX: Final = "snapshot-"


@dataclass(frozen=True, slots=True)
class SnapshotDrafts:
    guest_folder: Path
    node: str  # its migration URI

    @property
    def folder(self) -> Path:
        """Each node has its own, so a host that returns to shared storage does not clean up another's work."""
        return self.guest_folder / (_PREFIX + hashlib.sha256(self.node.encode()).hexdigest()[:16])

    def begin(self) -> None:
        """Make the folder. The guest is on this node now, so the drafts of other nodes are of no use."""
        for old in self.guest_folder.glob(f"{_PREFIX}*"):
            shutil.rmtree(old)
        self.folder.mkdir(parents=True)
        for passage in (self.guest_folder, self.folder):
            passage.chmod(0o711)  # QEMU runs as another user

    def new_file(self, suffix: str) -> Path:
        """Each attempt has its own names, so a stalled worker never takes a newer, incomplete file for finished."""
        path = self.folder / (uuid4().hex + suffix)
        path.touch(mode=0o600)
        return path

    def remove(self) -> None:
        with file_errors("the drafts of a snapshot cannot be removed", transient=True), suppress(FileNotFoundError):
            shutil.rmtree(self.folder)
