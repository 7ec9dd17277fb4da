"""Panicked guests without a policy continue, also while the worker or the control plane is down (`panics.py`)."""

from collections.abc import Sequence

from fleet.agent.watches.domain_watch import DomainWatch
from fleet.hypervisor.contract import Hypervisor
from fleet.model.domains.domain import Domain, DomainState
from fleet.telemetry import get_logger, logged_errors

_log = get_logger(__name__)


def resume_unreported(driver: Hypervisor) -> None:
    """Let the guests without a policy continue although the control plane does not answer."""
    for uuid in _halted(driver.domains()):
        _resume(driver, uuid)


class PanicWatch(DomainWatch):
    """Resumes a guest that is halted at two looks in a row. A worker that runs comes first, and reports the panic."""

    look_seconds = 20.0

    def __init__(self, driver: Hypervisor) -> None:
        super().__init__(driver)
        self._halted: set[str] = set()
        self._halted_before: set[str] = set()

    def _select(self, domains: Sequence[Domain]) -> None:
        self._halted = _halted(domains)

    def _act(self) -> None:
        overdue = self._halted & self._halted_before
        if overdue:
            self._select(self._driver.domains())  # a guest may have got a policy
        for uuid in overdue & self._halted:
            _resume(self._driver, uuid)
        self._halted_before = self._halted


def _halted(domains: Sequence[Domain]) -> set[str]:
    """Return the panicked guests that have no policy."""
    crashed = (domain for domain in domains if domain.state is DomainState.CRASHED)
    return {domain.uuid for domain in crashed if domain.owned and not domain.adopted and not domain.restarts}


def _resume(driver: Hypervisor, uuid: str) -> None:
    _log.error("guest.panicked", instance_id=uuid)
    with logged_errors(_log, "guest.not_resumed", instance_id=uuid):
        driver.end_panic(uuid, resume=True)
