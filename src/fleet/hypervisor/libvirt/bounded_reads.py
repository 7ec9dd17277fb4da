"""For the calls between operations, which go on while INSTANCES_PATH hangs. An operation waits for it first."""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.power import GUEST_SECONDS
from fleet.model.domains.driver_errors import Fault, HypervisorError, file_errors
from fleet.storage.mounted_folder import ANSWER_SECONDS
from fleet.time_limit import TimeLimit

T = TypeVar("T")


class BoundedReads:
    def __init__(self, link: LibvirtConnection, folder: Path) -> None:
        self._link = link
        self._folder = folder
        self._limit = TimeLimit(ANSWER_SECONDS)

    def run(self, action: Callable[[], T]) -> T:
        with file_errors("the guest's files cannot be read", transient=True):
            try:
                return self._limit.run(action)
            except TimeoutError as error:
                raise HypervisorError(Fault.TIMED_OUT, f"the storage at {self._folder} does not answer") from error

    def require_answer(self) -> None:
        """Call this before libvirt reads a guest's file. A blocked call would keep one of libvirtd's few threads."""

        def ask() -> None:
            with suppress(FileNotFoundError):  # the first guest makes the folder
                os.statvfs(self._folder)

        self.run(ask)

    def lane(self, uuid: str) -> LibvirtLane:
        """A forced stop ends with such reads, so a guest that is off must not wait behind slow ones."""
        is_active = self._link.on_domain(uuid, lambda domain: domain.isActive(), GUEST_SECONDS)
        return LibvirtLane.GUEST if is_active else LibvirtLane.QUICK
