"""What keeps a worker away from INSTANCES_PATH while that storage is offline."""

import threading
from typing import Final

from fleet.hypervisor.contract import Hypervisor
from fleet.model.domains.driver_errors import StorageOffline
from fleet.storage.pool import Pool
from fleet.telemetry import get_logger, logged_errors

RETRY_SECONDS: Final = 5.0

_log = get_logger(__name__)


class WorkerStorage:
    """What a killed worker has left is on the storage. It is removed when that first answers, before any operation."""

    def __init__(self, default_pool: Pool, driver: Hypervisor) -> None:
        self._pool = default_pool
        self._driver = driver
        self._thawing = threading.Lock()
        self._has_thawed = False

    def require_online(self) -> None:
        """Raises StorageOffline."""
        self._pool.require_online()
        with self._thawing:
            if not self._has_thawed:
                with logged_errors(_log, "guests.not_thawed"):
                    self._driver.thaw_guests()
                self._has_thawed = True

    def is_online(self) -> bool:
        try:
            self.require_online()
        except StorageOffline:
            return False
        return True

    def thaw_when_online(self, stop: threading.Event) -> None:
        while not self.is_online() and not stop.wait(RETRY_SECONDS):
            pass
