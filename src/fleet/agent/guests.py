"""Records what happens to guests without an operation: a shutdown, a pause, a crash, a host reboot, a new address.

State changes are skipped while the instance has an unfinished operation that writes its own result.
"""

import threading
import time
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from fleet.agent import panics, resize, update
from fleet.agent.attempt import guest_info
from fleet.hypervisor.contract import Hypervisor, HypervisorError
from fleet.model.domain import Domain, DomainState, PauseReason, StopCause
from fleet.model.errors import FleetError
from fleet.model.guest import Guest, user_data_digest
from fleet.model.lifecycle import InstanceState
from fleet.services.base.calls import ControlPlane
from fleet.services.operations import guests
from fleet.services.operations.held_operation import facts_of
from fleet.telemetry import get_logger, logged_errors

POLL_SECONDS: Final = 30.0
FAST_POLL_SECONDS: Final = 2.0  # a booting guest gets its address without an event
FAST_PERIOD_SECONDS: Final = 60.0  # how long fast polling may last after an event
DEBOUNCE_SECONDS: Final = 0.5
SHUTDOWN_SECONDS: Final = 30.0  # a process that takes longer to end after its guest has powered off is stuck

_log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class GuestWatcher:
    control: ControlPlane
    node: str
    driver: Hypervisor
    _shutting_down_since: dict[str, float] = field(default_factory=dict)  # by uuid

    def run(self, stop: threading.Event) -> None:
        changed = threading.Event()
        self.driver.watch(changed.set)
        last_event = time.monotonic()
        last_problem = ""
        while not stop.is_set():
            complete = False
            try:
                complete = self.poll()
                last_problem = ""
            except FleetError as error:
                if error.code != last_problem:
                    _log.warning("guests.unknown", node=self.node, code=error.code, reason=error.detail)
                last_problem = error.code
                if not isinstance(error, HypervisorError):
                    with suppress(HypervisorError):
                        panics.resume_unreported(self.driver)
            except Exception:  # noqa: BLE001 - a bug must not end the thread
                _log.exception("guests.broke", node=self.node)
            fast = not complete and time.monotonic() - last_event < FAST_PERIOD_SECONDS
            if changed.wait(FAST_POLL_SECONDS if fast else POLL_SECONDS):
                stop.wait(DEBOUNCE_SECONDS)
                changed.clear()
                last_event = time.monotonic()

    def poll(self) -> bool:
        """Update the ledger once. False: a change is expected that raises no event, so poll again soon."""
        complete = True
        abilities = self.driver.abilities()
        if abilities is not None:
            complete = self.control.call(guests.report_worker, self.node, abilities)
        known = self.control.call(guests.listing, self.node)  # read first: a concurrent operation voids the write
        listed = self.driver.domains()
        domains = {domain.uuid: domain for domain in listed if domain.owned}
        unmarked = {domain.uuid for domain in listed if not domain.owned}
        self._time_shutdowns(domains)
        for guest in known:
            if guest.adopted and guest.uuid in unmarked:  # it was reverted to a snapshot from before its adoption
                with logged_errors(_log, "guest.unmarked", "guest.broke", instance_id=guest.uuid, node=self.node):
                    self.driver.adopt(guest.uuid, guest.name, guest.namespace)
            if guest.uuid in domains:
                is_settled = False
                # A guest controls much of what is read here, and must not end the round for the others.
                with logged_errors(_log, "guest.unknown", "guest.broke", instance_id=guest.uuid, node=self.node):
                    is_settled = not self._report(guest, domains[guest.uuid])
                if not is_settled:
                    complete = False
        update.write_outdated(self.control, self.driver, known, domains.values())
        stopped = {guest.uuid for guest in known if guest.state is InstanceState.STOPPED}
        shut_off = {domain.uuid for domain in domains.values() if domain.state is DomainState.SHUT_OFF}
        return complete and shut_off <= stopped

    def _time_shutdowns(self, domains: dict[str, Domain]) -> None:
        ending = {uuid for uuid, domain in domains.items() if domain.state is DomainState.SHUTTING_DOWN}
        for uuid in self._shutting_down_since.keys() - ending:
            del self._shutting_down_since[uuid]
        for uuid in ending:
            self._shutting_down_since.setdefault(uuid, time.monotonic())

    def _report(self, guest: Guest, domain: Domain) -> bool:
        """Report what differs from the ledger. True: its state differed, or it runs and has no address yet."""
        running = domain.state is DomainState.RUNNING
        differed = self._report_state(guest, domain)
        has_grown = domain.memory_mb > guest.memory_mb and not domain.adopted
        if guest.next_size or has_grown:
            resize.follow_domain(self.control, self.driver, guest.uuid, guest.node_id, has_grown=has_grown)
        if guest.lost_user_data_sha256:  # before the facts, for which a migration waits
            user_data = self.driver.user_data(guest.uuid)
            if user_data and user_data_digest(user_data) == guest.lost_user_data_sha256:
                self.control.call(guests.report_user_data, guest.node_id, guest.uuid, user_data)
        info = guest_info(self.driver, guest.uuid, self.node)
        if info and facts_of(info) != guest.facts:
            self.control.call(guests.report_facts, guest.node_id, guest.uuid, info)
        return differed or (running and not (info and info.addresses))

    def _report_state(self, guest: Guest, domain: Domain) -> bool:
        """False: the ledger has it already."""
        ids = (guest.node_id, guest.uuid, guest.updated_at_us)
        running = domain.state is DomainState.RUNNING
        reason = self._pause_reason(guest, domain)
        if domain.state is DomainState.CRASHED and not panics.is_preserved(domain):
            panics.handle(self.control, self.driver, guest, domain)
        elif _state_differs(guest, domain):
            self.control.call(guests.report_state, *ids, running=running, cause=domain.stopped_by)
        elif (running or reason) and reason != guest.pause_reason:
            self.control.call(guests.report_pause, *ids, reason)
        elif running and guest.panicked and self.driver.has_rebooted(guest.uuid):
            self.control.call(guests.report_panic, *ids, has_rebooted=True)
        else:
            return False
        return True

    def _pause_reason(self, guest: Guest, domain: Domain) -> PauseReason | None:
        """None: the guest is not paused, or its pause is not shown."""
        if domain.state is DomainState.CRASHED:
            return PauseReason.PANICKED
        if domain.state is DomainState.SHUTTING_DOWN:
            is_stuck = time.monotonic() - self._shutting_down_since[guest.uuid] >= SHUTDOWN_SECONDS
            return PauseReason.SHUTTING_DOWN if is_stuck else None
        # fleet starts a stopped guest paused, to move or grow its disk. libvirt records that as a user's pause.
        if guest.state is InstanceState.STOPPED and domain.paused_by == PauseReason.USER:
            return None
        return domain.paused_by


def _state_differs(guest: Guest, domain: Domain) -> bool:
    if domain.state is DomainState.SHUT_OFF:
        return guest.state is InstanceState.RUNNING or guest.sleeping != (domain.stopped_by == StopCause.SAVED)
    return domain.state is DomainState.RUNNING and guest.state is InstanceState.STOPPED
