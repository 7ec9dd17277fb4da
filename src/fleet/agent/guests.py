"""Records what happens to guests without an operation: a shutdown, a crash, a host reboot, a new address.

State changes are skipped while the instance has an unfinished operation, which writes its own result.
"""

import threading
import time
from dataclasses import dataclass
from typing import Final

from fleet.agent import resize
from fleet.agent.attempt import guest_info
from fleet.hypervisor.contract import Hypervisor
from fleet.model.domain import Domain, DomainState, StopCause
from fleet.model.errors import FleetError
from fleet.model.guest import Guest
from fleet.model.lifecycle import InstanceState
from fleet.services.base.calls import ControlPlane
from fleet.services.operations import guests
from fleet.services.operations.held_operation import facts_of
from fleet.telemetry import get_logger

POLL_SECONDS: Final = 30.0
FAST_POLL_SECONDS: Final = 2.0  # a booting guest gets its address without an event
FAST_PERIOD_SECONDS: Final = 60.0  # how long fast polling may last after an event
DEBOUNCE_SECONDS: Final = 0.5

_log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class GuestWatcher:
    control: ControlPlane
    node: str
    driver: Hypervisor

    def run(self, stop: threading.Event) -> None:
        changed = threading.Event()
        self.driver.watch(changed.set)
        last_event, last_problem = time.monotonic(), ""
        while not stop.is_set():
            complete = False
            try:
                complete, last_problem = self.poll(), ""
            except FleetError as error:
                if error.code != last_problem:
                    _log.warning("guests.unknown", node=self.node, code=error.code, reason=error.detail)
                last_problem = error.code
            except Exception:  # noqa: BLE001 - a bug must not end the thread
                _log.exception("guests.broke", node=self.node)
            fast = not complete and time.monotonic() - last_event < FAST_PERIOD_SECONDS
            if changed.wait(FAST_POLL_SECONDS if fast else POLL_SECONDS):
                stop.wait(DEBOUNCE_SECONDS)
                changed.clear()
                last_event = time.monotonic()

    def poll(self) -> bool:
        """Update the ledger once. False: a change is expected that raises no event, so poll again soon."""
        control, abilities = self.control, self.driver.abilities()
        complete = abilities is None or control.call(guests.report_worker, self.node, abilities)
        known = control.call(guests.listing, self.node)  # read first, so that a concurrent operation voids the write
        domains = {domain.uuid: domain for domain in self.driver.domains() if domain.owned}
        for guest in known:
            if domain := domains.get(guest.uuid):
                uuid, node_id, running = guest.uuid, guest.node_id, domain.state is DomainState.RUNNING
                if _state_differs(guest, domain):
                    cause = domain.stopped_by
                    control.call(guests.report_state, node_id, uuid, guest.updated_at_us, running=running, cause=cause)
                has_grown = domain.memory_mb > guest.memory_mb and not domain.adopted
                if guest.next_size or has_grown:
                    resize.follow_domain(control, self.driver, uuid, node_id, has_grown=has_grown)
                info = guest_info(self.driver, uuid, self.node)
                if info and facts_of(info) != guest.facts:
                    control.call(guests.report_facts, node_id, uuid, info)
                complete &= bool(info and info.addresses) or not running
        stopped = {guest.uuid for guest in known if guest.state is InstanceState.STOPPED}
        return complete and all(uuid in stopped for uuid, one in domains.items() if one.state is DomainState.SHUT_OFF)


def _state_differs(guest: Guest, domain: Domain) -> bool:
    if domain.state is DomainState.SHUT_OFF:
        return guest.state is InstanceState.RUNNING or guest.sleeping != (domain.stopped_by == StopCause.SAVED)
    return domain.state is DomainState.RUNNING and guest.state is InstanceState.STOPPED
