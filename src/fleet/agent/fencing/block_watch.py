"""A node ends its RBD guests when Ceph says that the node is blocked. This needs no control plane (docs/adr/0059).

Such a guest cannot use its disks again, but would answer on its addresses beside its successor on another node.

| Ceph's answer                | the guests                                                          |
|------------------------------|---------------------------------------------------------------------|
| this host is blocked         | are destroyed; those that have not moved start again after the lift |
| none in time, or other error | keep running: an outage of Ceph must not stop the whole fleet       |
"""

import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

from fleet.agent.fencing.unblocking import is_writer
from fleet.hypervisor.contract import Hypervisor
from fleet.model.domains.domain import DomainState
from fleet.telemetry import get_logger, logged_errors

POLL_SECONDS: Final = 10.0
STOPPED_FILE: Final = "stopped-by-block"  # in BLOBS_PATH

_log = get_logger(__name__)


class BlockWatch:
    def __init__(
        self, driver: Hypervisor, pools: Collection[str], is_blocked: Callable[[str], bool], blobs_path: str
    ) -> None:
        self.stopping = threading.Lock()  # the `Unblocker` needs it too, so no lift overtakes the stops
        self._driver = driver
        self._pools = pools
        self._is_blocked = is_blocked
        self._file = Path(blobs_path, STOPPED_FILE)
        self._stopped: frozenset[str] = frozenset()
        with suppress(OSError, ValueError):
            self._stopped = frozenset(self._file.read_text(encoding="ascii").split())

    def has_stopped(self, uuid: str) -> bool:
        """libvirt cannot tell such a stop from an operator's `virsh destroy`, after which a guest stays off."""
        return uuid in self._stopped

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(POLL_SECONDS):
            with logged_errors(_log, "block.not_checked", "block.check_broke"):
                self.step()

    def step(self) -> None:
        if self._stopped:
            off = {domain.uuid for domain in self._driver.domains() if domain.state is DomainState.SHUT_OFF}
            self._remember(self._stopped & off)
        refusing = next(filter(self._is_blocked, self._pools), None)  # all pools are in one cluster
        if refusing is None:
            return
        with self.stopping:
            writers = [domain.uuid for domain in self._driver.domains() if is_writer(domain, self._pools)]
            if not writers or not self._is_blocked(refusing):  # they may have started after a lift
                return
            self._remember(self._stopped.union(writers))
            for uuid in writers:
                with logged_errors(_log, "guest.not_stopped_for_block", instance_id=uuid):
                    self._driver.stop(uuid, force=True)
                    _log.warning("guest.stopped_for_block", instance_id=uuid)

    def _remember(self, stopped: frozenset[str]) -> None:
        """The file needs no flush: after a restart of the host, all guests start again."""
        if stopped == self._stopped:
            return
        self._stopped = stopped
        draft = self._file.with_suffix(".new")
        with suppress(OSError):  # a full disk must not keep the guests running
            draft.write_text("\n".join(sorted(stopped)), encoding="ascii")
            draft.replace(self._file)
