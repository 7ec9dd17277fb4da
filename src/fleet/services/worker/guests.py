"""Guests: what happens on a node without an operation, told to the ledger by the node's worker.

A guest may power itself off or crash, its host may restart, its address may change. Only what the hypervisor states is
acted on, and only while no operation on the instance is under way: its worker writes the outcome itself.
"""

from __future__ import annotations

import json
import threading
from dataclasses import asdict, replace
from typing import Any, Final

from fleet.hypervisor.contract import Hypervisor, HypervisorError
from fleet.ledger.apply import apply
from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import Plan, Written
from fleet.ledger.records import instances, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import Guest, InstanceChange
from fleet.ledger.records.operations import NewOperation
from fleet.model.domain import Domain, DomainState, StopCause
from fleet.model.errors import FleetError
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.queue.jobs import WakeUp
from fleet.services.context import Context
from fleet.telemetry import get_logger

POLL_SECONDS: Final = 30.0
ADDRESS_POLL_SECONDS: Final = 2.0
"""A guest that has just started gets its address without an event, so it is asked for this often ..."""
ADDRESS_SECONDS: Final = 60.0
"""... and for so long after the last event."""
EVENTS_TOGETHER_SECONDS: Final = 0.5
START_ATTEMPTS_MAX: Final = 9
"""After a restart of the host: with their pauses they take three minutes."""

STOPPED: Final = {
    StopCause.GUEST: "guest powered itself off",
    StopCause.FORCED: "guest was stopped on its node",
    StopCause.CRASHED: "guest crashed",
}
STARTED: Final = "guest was started on its node"

_log = get_logger(__name__)


class GuestWatcher:
    """Keeps the ledger true about the guests of one node, and about what its hypervisor offers."""

    def __init__(self, ctx: Context, node: str, driver: Hypervisor) -> None:
        self._ctx = ctx
        self._node = node
        self._driver = driver
        self._changed = threading.Event()
        self._problem = ""

    def run(self, stop: threading.Event) -> None:
        """Look after each event, and now and then, until `stop` is set."""
        self._driver.watch(self._changed.set)
        hurried_until = self._ctx.elapsed() + ADDRESS_SECONDS
        while not stop.is_set():
            complete = False
            try:
                complete = self.look()
                self._problem = ""
            except FleetError as error:
                if error.code != self._problem:
                    _log.warning("guests.unknown", node=self._node, code=error.code, reason=error.detail)
                self._problem = error.code
            except Exception:  # noqa: BLE001 - a bug here must not end the watch for as long as the worker runs
                _log.exception("guests.broke", node=self._node)
            hurries = not complete and self._ctx.elapsed() < hurried_until
            if self._changed.wait(ADDRESS_POLL_SECONDS if hurries else POLL_SECONDS):
                stop.wait(EVENTS_TOGETHER_SECONDS)
                self._changed.clear()
                hurried_until = self._ctx.elapsed() + ADDRESS_SECONDS

    def look(self) -> bool:
        """Compare ledger and node once. False asks for another look soon.

        That is so while the node is not registered, a running guest has no address, or a domain is off and its instance
        is not stopped: the end of the operation that holds the instance brings no event.

        Raises:
            HypervisorError, DatabaseUnavailable: one of them does not answer; nothing is concluded from that.
        """
        abilities = self._driver.abilities()
        complete = abilities is None or node_registry.report_worker(self._ctx.database, self._node, asdict(abilities))
        # In this order: what an operation changes after the ledger was read shows when the row is written.
        guests = instances.guests(self._ctx.database, self._node)
        domains = {domain.uuid: domain for domain in self._driver.domains() if domain.owned}
        for guest in guests:
            domain = domains.get(guest.uuid)
            if domain is None:
                continue
            self._follow(guest, domain)
            # One that is off has no address any more.
            complete &= self._refresh(guest) or domain.state is not DomainState.RUNNING
        stopped = {guest.uuid for guest in guests if guest.state is InstanceState.STOPPED}
        return complete and all(uuid in stopped for uuid, one in domains.items() if one.state is DomainState.SHUT_OFF)

    def _follow(self, guest: Guest, domain: Domain) -> None:
        """Write down that the guest was stopped or started without an operation; after its host's restart, start it."""
        is_off = domain.state is DomainState.SHUT_OFF
        if guest.state is InstanceState.RUNNING and is_off and domain.stopped_by is not None:
            if domain.stopped_by == StopCause.HOST:
                self._start_again(guest)
                return
            cause = StopCause(domain.stopped_by)
            error = STOPPED[cause] if cause is StopCause.CRASHED else None
            self._move(guest, InstanceState.STOPPED, STOPPED[cause], error)
        elif guest.state is InstanceState.STOPPED and domain.state is DomainState.RUNNING:
            self._move(guest, InstanceState.RUNNING, STARTED, None)

    def _move(self, guest: Guest, state: InstanceState, message: str, error: str | None) -> None:
        event = Event("instance", guest.uuid, message, {"node": self._node}, "error" if error else "info")
        self._write(guest, InstanceChange(uuid=guest.uuid, to_state=state, error=error), event)

    def _start_again(self, guest: Guest) -> None:
        start = NewOperation(
            self._ctx.new_uuid(),
            OperationKind.START,
            guest.uuid,
            guest.namespace,
            guest.node_id,
            step=operations.AFTER_RESTART,
            attempts_max=START_ATTEMPTS_MAX,
        )
        payload = {"operation": start.uuid, "force": False, "cause": "its node was restarted"}
        event = Event("instance", guest.uuid, "instance start requested", payload)
        if self._write(guest, InstanceChange(uuid=guest.uuid), event, start):
            self._ctx.wake(WakeUp(start.uuid, guest.node_id))

    def _write(self, guest: Guest, change: InstanceChange, event: Event, start: NewOperation | None = None) -> bool:
        """Write it if the instance is as it was read, and no operation on it is under way or was asked for since."""
        with self._ctx.database.read() as conn:
            if operations.unfinished(conn, guest.uuid):
                return False
        as_read = replace(change, states={guest.state}, as_of_us=guest.updated_at_us)
        plan = Plan(changes=(as_read,), operation=start, events=(event,))
        return apply(self._ctx.database, [plan]) == [Written()]

    def _refresh(self, guest: Guest) -> bool:
        """Keep what the node says of a guest; return whether it has an address."""
        try:
            found: dict[str, Any] = json.loads(json.dumps(asdict(self._driver.guest(guest.uuid))))
        except HypervisorError as error:
            _log.warning("guest.unknown", instance_id=guest.uuid, node=self._node, reason=error.detail)
            return False
        if any(found.values()) and found != guest.facts:
            kept = InstanceChange(uuid=guest.uuid, on_node=guest.node_id, guest=found)
            apply(self._ctx.database, [Plan(changes=(kept,))])
        return bool(found["addresses"])
