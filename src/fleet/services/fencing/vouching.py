"""Checks an operator's word that a host is off against its fence device.

The API stores a fencing with the action `read`, and waits for the leading reconciler to end it.

| the host's fence device                   | the operator's request |
|-------------------------------------------|------------------------|
| does not exist, or is only `ceph`         | goes ahead at once     |
| reads as off, or is silent                | goes ahead             |
| reads as on                               | is refused             |
| is not asked, because no reconciler leads | is refused             |
"""

import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import fencings, node_registry, power_devices
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.control_plane.leases import LeaderLease, LeaseLost
from fleet.model.access.actor import Actor
from fleet.model.errors import Conflict
from fleet.model.fencing.fence_devices import FenceDevice
from fleet.model.fencing.fencing import FenceAction, Fencing, FencingState, Power
from fleet.services.base.context import Context
from fleet.services.base.leader_loop import repeat_while_leading
from fleet.services.fencing import fence_levels
from fleet.telemetry import get_logger, logged_errors

TURN_SECONDS: Final = 1.0
DEVICE_SECONDS: Final = 15.0
WAIT_SECONDS: Final = 20.0  # a client waits 30 s, and an evacuation has asked the node's worker before
POLL_SECONDS: Final = 0.25
SILENT: Final = "no fence device has answered"

_log = get_logger(__name__)


def require_not_on(ctx: Context, name: str, by: Actor) -> None:
    """Raises Conflict. The node may have been removed."""
    db = ctx.database
    if name not in power_devices.nodes(db):
        return
    request = Fencing(id=ctx.new_uuid(), node=name, action=FenceAction.READ, state=FencingState.REQUESTED, by=by)
    reading = _await_end(ctx, db.unit(lambda conn: fencings.insert(conn, request)))
    if reading is None:
        problem = f"no reconciler has read the fence device of node {name} within {WAIT_SECONDS:.0f} s"
        raise Conflict(f"{problem}, so nothing was changed; see that sf-reconciler runs, and repeat this")
    if reading.power is Power.ON:
        remedy = f"run `fleet node fence {name}`" if node_registry.get(db, name) else "switch the host off"
        raise Conflict(
            f"the fence device of node {name} reads on, so its guests may be running; first {remedy}. "
            "If that device is wrong, correct or remove the node's `sf_fence`"
        )


def _await_end(ctx: Context, request: Fencing) -> Fencing | None:
    deadline = ctx.elapsed() + WAIT_SECONDS
    while ctx.elapsed() < deadline:
        ctx.sleep(POLL_SECONDS)
        reading = fencings.get(ctx.database, request.id)
        if reading is not None and reading.finished_at is not None:  # also if it was cancelled for lack of a device
            return reading
    return None


@dataclass(frozen=True, kw_only=True)
class PowerReader:
    db: Database
    devices: Mapping[str, FenceDevice]
    stop: threading.Event = field(default_factory=threading.Event)
    threads: dict[str, threading.Thread] = field(default_factory=dict, init=False)  # the latest of each node

    def run(self, current_lease: Callable[[], LeaderLease | None]) -> None:
        """Use a separate thread, because the fencing of another node can take minutes."""
        if self.devices:
            repeat_while_leading(
                self.serve_requests, current_lease, self.stop, pause_seconds=TURN_SECONDS, log_name="power_reading"
            )

    def serve_requests(self, lease: LeaderLease) -> None:
        """Each node gets a thread, because a request that waited for another node's silent device would be refused.

        A request stays `requested` until it ends, so the next leader repeats an interrupted one.
        """
        busy = {node for node, thread in self.threads.items() if thread.is_alive()}
        for node in {request.node for request in self._open_requests()} - busy:
            self.threads[node] = threading.Thread(target=self._read, args=(lease, node), name="power", daemon=True)
            self.threads[node].start()

    def _open_requests(self) -> list[Fencing]:
        readings = [request for request in fencings.unfinished(self.db) if request.action is FenceAction.READ]
        return [request for request in readings if request.node in self.devices]

    def _read(self, lease: LeaderLease, node: str) -> None:
        """One reading answers all requests for the node, because some devices accept only one session."""
        with logged_errors(_log, "power_reading.postponed", "power_reading.broke", node=node), suppress(LeaseLost):
            watch = partial(self._require_running, lease)
            power = fence_levels.probe_within(self.devices[node].levels, watch, DEVICE_SECONDS)
            for request in self._open_requests():
                if request.node == node:
                    ended = replace(request, state=FencingState.DONE, power=power, reason="" if power else SILENT)
                    leases.under_lease(self.db, lease, fencings.finish, ended)

    def _require_running(self, lease: LeaderLease) -> None:
        """An exception kills the running agent."""
        if self.stop.is_set():
            raise LeaseLost(lease.name)
