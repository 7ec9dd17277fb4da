"""`sf-resources` resumes a held guest whose source has left a receipt (`hypervisor/libvirt/guest/arrival.py`).

This needs neither the control plane nor this node's worker.
"""

from collections.abc import Sequence

from fleet.agent.watches.domain_watch import DomainWatch
from fleet.hypervisor.contract import Hypervisor
from fleet.model.domains.domain import Domain, DomainState
from fleet.telemetry import get_logger, logged_errors

_log = get_logger(__name__)


class ArrivalWatch(DomainWatch):
    look_seconds = 1.0

    def __init__(self, driver: Hypervisor) -> None:
        super().__init__(driver)
        self._held: list[str] = []

    def _select(self, domains: Sequence[Domain]) -> None:
        # The end of a copy changes no state, so this includes the guests that are still arriving.
        paused = [domain.uuid for domain in domains if domain.state is DomainState.PAUSED]
        self._held = [uuid for uuid in paused if self._driver.is_held(uuid)]

    def _act(self) -> None:
        for uuid in self._held:
            with logged_errors(_log, "guest.not_resumed", instance_id=uuid):
                self._driver.release_on_receipt(uuid)
