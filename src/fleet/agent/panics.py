"""What a node does with a guest whose kernel has panicked.

A guest with a panic device halts when it reports a panic. libvirt has no action that lets it go on, so the worker does.

| the instance                | its domain                           | it is shown as                       |
|-----------------------------|--------------------------------------|--------------------------------------|
| has the policy `on-failure` | is destroyed once the ledger knows   | stopped, until its restart           |
| has none                    | continues, and may reboot by itself  | running and panicked, until it does  |
| has none, and is adopted    | stays as its own definition wants it | paused                               |

The policy is read from the domain's record, so that a guest can also continue while the control plane is down.
While the worker is down, `sf-resources` lets it continue (`PanicWatch`).
"""

from collections.abc import Sequence

from fleet.agent.domain_watch import DomainWatch
from fleet.hypervisor.contract import Hypervisor
from fleet.model.domain import Domain, DomainState, StopCause
from fleet.model.guest import Guest
from fleet.model.lifecycle import InstanceState
from fleet.services.base.calls import ControlPlane
from fleet.services.operations import guests
from fleet.telemetry import get_logger, logged_errors

_log = get_logger(__name__)


def is_preserved(domain: Domain) -> bool:
    return domain.adopted and not domain.restarts


def handle(control: ControlPlane, driver: Hypervisor, guest: Guest, domain: Domain) -> None:
    """Take the next step for a crashed domain that is not preserved."""
    ids = (guest.node_id, guest.uuid, guest.updated_at_us)
    if not domain.restarts:
        if control.call(guests.report_panic, *ids, has_rebooted=False):
            driver.end_panic(guest.uuid, resume=True)
    elif guest.state is InstanceState.RUNNING:
        # Destroying it first would erase the cause, and a worker that died then would never restart it.
        control.call(guests.report_state, *ids, running=False, cause=StopCause.PANICKED)
    else:
        driver.end_panic(guest.uuid, resume=False)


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
