"""Brings fenced nodes back, with `AUTO_RETURN`. `model/fencing/node_return.py` has the states.

| step                                                             | if the reconciler dies after it                  |
|------------------------------------------------------------------|--------------------------------------------------|
| 1. The fencing stores the return together with the evacuation.   | The next leader continues with step 2.           |
| 2. Wait for the evacuation. Send `on` to what reads as off.      | The next leader reads `on`, and sends nothing.   |
| 3. Store that the node is awaited, and later that it is healthy. | The probation's time runs on.                    |
| 4. Ask the worker once more, and uncordon the node.              | The return has ended.                            |

A host may boot at any moment of its evacuation, as when a person switches it on: libvirt starts no guest, and no
worker starts a lost instance. A host that was only blocked may still run old guests. It counts as healthy only after
the lift of its block, which needs the proof that those have ended.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from fleet.ledger.nodes import blocks, fencings, returns
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.control_plane.leases import LeaderLease
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import RECOVERY
from fleet.model.fencing.blocks import BlockState
from fleet.model.fencing.fence_conditions import why_manual
from fleet.model.fencing.fence_devices import FenceDevice
from fleet.model.fencing.node_return import NodeReturn, ReturnState
from fleet.model.nodes.node import NodeState
from fleet.model.nodes.sample import storage_problem
from fleet.model.tasks.task import MoveState, TaskKind
from fleet.model.tasks.task_params import EvacuationTaskParams
from fleet.services.base.context import Context
from fleet.services.fencing import fence_levels
from fleet.services.inventory import nodes
from fleet.services.operations.node.node_queries import worker_answers
from fleet.telemetry import get_logger, logged_errors

# An evacuation can wait for the very host that is off, as with a replica. So its wait delays `on` only for a while.
WAITING_MOVES_SECONDS: Final = 60
STUCK_MOVES_SECONDS: Final = 600
SILENT_DEVICE_PAUSE_SECONDS: Final = 300
SILENT_WORKER_PAUSE_SECONDS: Final = 30  # each question to it holds up the fencings for seconds
TURNED_OFF: Final = "AUTO_RETURN or AUTO_EVACUATE was turned off"

_log = get_logger(__name__)


def opening_times(ctx: Context) -> dict[str, int]:
    """Return when fleet uncordons each node that is in its probation, if the node stays healthy."""
    config = ctx.configuration()
    if not config.returns_nodes:
        return {}
    return {
        node.name: node.healthy_since + config.pace.probation_seconds * 1_000_000
        for node in returns.under_way(ctx.database)
        if node.state is ReturnState.PROBATION and node.healthy_since is not None and not node.has_failed_twice
    }


class _Overruled(Exception):
    """An operator has taken the node over, or it has come back by itself."""


@dataclass(kw_only=True)
class Returner:
    ctx: Context
    devices: Mapping[str, FenceDevice]
    require_lease: Callable[[LeaderLease], None]
    _paused_until: dict[tuple[str, ReturnState], float] = field(default_factory=dict, init=False)

    def advance(self, lease: LeaderLease) -> None:
        """Take each return one step further. Call this in the thread that runs the agents. Raises LeaseLost."""
        db = self.ctx.database
        if not self.ctx.configuration().returns_nodes:
            self._end_all(lease)
            return
        now = self.ctx.elapsed()
        self._paused_until = {key: until for key, until in self._paused_until.items() if until > now}
        for returning in returns.under_way(db):
            if (returning.name, returning.state) in self._paused_until:
                continue
            with logged_errors(_log, "node_return.postponed", node=returning.name):
                if returning.state is ReturnState.SWITCH_ON:
                    self._switch_on(lease, returning)
                else:
                    self._follow_health(lease, returning)

    def _end_all(self, lease: LeaderLease) -> None:
        """Otherwise the setting could switch a host on weeks later, when it is turned on again."""
        for name in returns.with_state(self.ctx.database):
            leases.under_lease(self.ctx.database, lease, returns.end, name, TURNED_OFF, RECOVERY)

    def _switch_on(self, lease: LeaderLease, returning: NodeReturn) -> None:
        name = returning.name
        device = self.devices.get(name)
        if returning.node_state is not NodeState.MISSING:
            self._change(lease, returning, ReturnState.AWAITED)
            return
        if device is None or why_manual(device, self.ctx.configuration()):
            self._change(lease, returning, ReturnState.AWAITED, "FENCE_FILE no longer lets fleet switch the node")
            return
        if not self._is_evacuated(name) or fencings.unfinished(self.ctx.database):  # a request comes first
            return
        self.ctx.configuration.forget()
        try:
            result = fence_levels.switch_on(device.levels, partial(self._require_wanted, lease, name))
        except _Overruled:
            return
        self.ctx.fault("reconciler_after_power_on")
        if result.is_final:
            self._change(lease, returning, ReturnState.AWAITED, result.problem or "")
        else:
            self._change(lease, returning, ReturnState.SWITCH_ON, result.problem or "")
            self._pause(returning, SILENT_DEVICE_PAUSE_SECONDS)

    def _is_evacuated(self, name: str) -> bool:
        task = tasks.running(self.ctx.database, TaskKind.EVACUATE, name)
        if task is None:
            return True
        if not EvacuationTaskParams.of(task.params).was_silent:  # its instances may not be lost yet
            return False
        seconds = STUCK_MOVES_SECONDS if task.having(MoveState.PLANNED, MoveState.MOVING) else WAITING_MOVES_SECONDS
        return abs(task.read_at - (task.created_at or 0)) >= seconds * 1_000_000  # the clock may have stepped back

    def _require_wanted(self, lease: LeaderLease, name: str) -> None:
        """An exception keeps the agent from starting, or kills it."""
        self.require_lease(lease)
        states = [returning.state for returning in returns.under_way(self.ctx.database, name)]
        if states != [ReturnState.SWITCH_ON] or not self.ctx.configuration().returns_nodes:
            raise _Overruled

    def _follow_health(self, lease: LeaderLease, returning: NodeReturn) -> None:
        problem = self._why_unhealthy(returning)
        healthy_seconds = returning.healthy_seconds
        probation_seconds = self.ctx.configuration().pace.probation_seconds
        if returning.state is ReturnState.AWAITED:
            if problem is None and self._has_worker(returning):
                self._change(lease, returning, ReturnState.PROBATION)
        elif problem or healthy_seconds is None:
            self._change(lease, returning, ReturnState.AWAITED, problem or "its time of health was interrupted")
        elif returning.state is ReturnState.PROBATION and healthy_seconds >= probation_seconds:
            self._end_probation(lease, returning)

    def _end_probation(self, lease: LeaderLease, returning: NodeReturn) -> None:
        if not self._has_worker(returning):
            self._change(lease, returning, ReturnState.AWAITED, "its worker does not answer")
        elif returning.has_failed_twice:
            self._change(lease, returning, ReturnState.LAST_RESORT)
        else:
            leases.under_lease(self.ctx.database, lease, returns.reopen, returning)

    def _why_unhealthy(self, returning: NodeReturn) -> str | None:
        """An offline pool or network does not count, because placement avoids those by itself."""
        if returning.node_state is not NodeState.ACTIVE:
            return f"its state is `{returning.node_state}`"
        db = self.ctx.database
        node = nodes.get(db, returning.name)
        age_seconds = node.sample_age_seconds
        if age_seconds is None or age_seconds >= self.ctx.configuration().node_metrics_max_age_seconds:
            return "its last sample is stale"
        if storage_problem(node.metrics):
            return "its storage is offline"
        block = blocks.get(db, node.name)
        if block is not None and block.state is not BlockState.NONE:
            return "it is blocked in Ceph"
        return None

    def _has_worker(self, returning: NodeReturn) -> bool:
        node = nodes.get(self.ctx.database, returning.name)
        if node.worker is None or worker_answers(self.ctx, node):  # a simulated node has no worker of its own
            return True
        self._pause(returning, SILENT_WORKER_PAUSE_SECONDS)
        return False

    def _pause(self, returning: NodeReturn, seconds: float) -> None:
        self._paused_until[returning.name, returning.state] = self.ctx.elapsed() + seconds

    def _change(self, lease: LeaderLease, returning: NodeReturn, state: ReturnState, reason: str = "") -> None:
        leases.under_lease(self.ctx.database, lease, returns.change, returning, state, reason)
