"""Fencing in the leading reconciler: the requests of operators, and `AUTO_EVACUATE`.

| step of an automatic fencing                                        | if the reconciler dies after it             |
|---------------------------------------------------------------------|---------------------------------------------|
| 1. Check the conditions (`model/fence_conditions.py`).              | Nothing has happened.                       |
| 2. Record the fencing.                                              | The next leader marks it as interrupted. It |
| 3. Check the conditions again.                                      | waits the whole time again, and then begins |
| 4. Run `off` and `status`, and ask the worker once more.            | at step 1. A second `off` does no harm.     |
| 5. End the fencing, cordon the node and store the evacuation.       | The evacuation continues like any task.     |

One thread runs all agents, one at a time. So a running fencing that it finds between two of them has been abandoned.
"""

import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from fleet.ledger.nodes import fencings, outages
from fleet.ledger.records import leases
from fleet.ledger.records.leases import LeaderLease, LeaseLost
from fleet.model import fence_conditions
from fleet.model.errors import Conflict, NoSuch, QueueUnavailable
from fleet.model.fence_conditions import ClusterFacts, FenceRefusal, NodeFindings, Outage
from fleet.model.fence_devices import FenceDevice
from fleet.model.fencing import FenceAction, Fencing, FencingState, Power
from fleet.services.base.context import Context
from fleet.services.inventory import nodes
from fleet.services.operations.node_queries import worker_answers
from fleet.services.recovery import fence_agent
from fleet.services.recovery.fence_agent import AgentFailed
from fleet.services.tasks import fence_findings
from fleet.telemetry import get_logger, logged_errors

TURN_SECONDS: Final = 1.0
CHECK_SECONDS: Final = 10.0  # between two looks at the missing nodes
INTERRUPTED: Final = "the reconciler stopped, or lost its lease or its database; the node may be on or off"
NOT_DUE: Final = "the node has returned or was evacuated, or the settings have changed"

_log = get_logger(__name__)


def request(ctx: Context, name: str, action: FenceAction, by: str) -> Fencing:
    """Store an operator's request. Only the reconciler can read `FENCE_FILE`."""
    node = nodes.get(ctx.database, name)
    fencing = Fencing(id=ctx.new_uuid(), node=node.name, action=action, state=FencingState.REQUESTED, by=by)
    return ctx.database.unit(lambda conn: fencings.insert(conn, fencing))


@dataclass(kw_only=True)
class Fencer:
    ctx: Context
    devices: Mapping[str, FenceDevice]
    steady_seconds: Callable[[LeaderLease], float]
    stop: threading.Event = field(default_factory=threading.Event)
    _answered_at: dict[str, float] = field(default_factory=dict, init=False)  # by the name of a missing node

    def run(self, current_lease: Callable[[], LeaderLease | None]) -> None:
        """Use a separate thread, because an agent can take minutes."""
        checked_at = float("-inf")
        while not self.stop.wait(TURN_SECONDS):
            lease = current_lease()
            if lease is None:
                continue
            with logged_errors(_log, "fencing.postponed", "fencing.broke"), suppress(LeaseLost):
                self.serve_requests(lease)
                if self.ctx.elapsed() - checked_at >= CHECK_SECONDS:
                    checked_at = self.ctx.elapsed()
                    self.fence_missing(lease)

    def serve_requests(self, lease: LeaderLease) -> None:
        for fencing in fencings.unfinished(self.ctx.database):
            if fencing.state is FencingState.RUNNING:
                ended = replace(fencing, state=FencingState.INTERRUPTED, reason=INTERRUPTED)
            elif fencing.node not in self.devices:
                ended = _cancelled(fencing, f"the reconciler's FENCE_FILE does not name node {fencing.node}")
            elif not leases.fenced(self.ctx.database, lease, fencings.begin, fencing):
                ended = _cancelled(fencing, fencings.NOT_PICKED_UP)
            else:
                ended = self._run_agent(lease, fencing)
            leases.fenced(self.ctx.database, lease, fencings.finish, ended)

    def fence_missing(self, lease: LeaderLease) -> None:
        """Fence at most one node, and record why the ones before it are not fenced."""
        config = self.ctx.configuration()
        if not config.auto_evacuate:
            return
        cluster = outages.read(self.ctx.database)
        for outage in cluster.outages:
            # An error with one node must not hide the others.
            with logged_errors(_log, "fencing.not_checked", node=outage.name):
                if not outage.is_due(config) or self._refuses(lease, outage, cluster, NodeFindings()):
                    continue
                if self._objection(lease, outage.name) is None:
                    self._fence(lease, outage.name)
                    return

    def _fence(self, lease: LeaderLease, name: str) -> None:
        ctx = self.ctx
        fencing = Fencing(id=ctx.new_uuid(), node=name, action=FenceAction.OFF, state=FencingState.RUNNING)
        fencing = leases.fenced(ctx.database, lease, fencings.insert, fencing)
        ctx.fault("reconciler_after_fencing_recorded")
        objection = self._objection(lease, name, fencing.id)
        ended = _cancelled(fencing, objection) if objection else self._run_agent(lease, fencing)
        if ended.state is FencingState.DONE:
            ctx.fault("reconciler_after_power_off")
            try:
                evacuation = replace(fence_findings.plan_evacuation(ctx, nodes.get(ctx.database, name)), id=fencing.id)
                leases.fenced(ctx.database, lease, fencings.finish_with_evacuation, ended, evacuation)
                return
            except (Conflict, NoSuch) as error:
                ended = replace(ended, state=FencingState.FAILED, reason=f"no evacuation began: {error.detail}")
        leases.fenced(ctx.database, lease, fencings.finish, ended)

    def _objection(self, lease: LeaderLease, name: str, own_fencing_id: str = "") -> str | None:
        """Check all conditions. The ledger is read after the slow ones, so that its facts are fresh."""
        ctx = self.ctx
        try:
            findings = fence_findings.find(ctx, nodes.get(ctx.database, name))
        except (Conflict, NoSuch):
            return NOT_DUE
        ctx.configuration.forget()
        if findings.worker_answers:
            self._answered_at[name] = ctx.elapsed()
        # One of the many checks of a long outage could meet a worker that only restarts or reconnects.
        if ctx.elapsed() - self._answered_at.get(name, float("-inf")) < ctx.configuration().fence_after_seconds:
            findings = replace(findings, worker_answers=True)
        cluster = outages.read(ctx.database, own_fencing_id)
        outage = next((outage for outage in cluster.outages if outage.name == name), None)
        if outage is None or not outage.is_due(ctx.configuration()):
            return NOT_DUE
        refusal = self._refuses(lease, outage, cluster, findings)
        return refusal.detail if refusal else None

    def _refuses(
        self, lease: LeaderLease, outage: Outage, cluster: ClusterFacts, findings: NodeFindings
    ) -> FenceRefusal | None:
        """Return the refusal, and record it once for each reason in an outage."""
        refusal = fence_conditions.refusal(
            outage,
            cluster,
            findings,
            device=self.devices.get(outage.name),
            steady_seconds=self.steady_seconds(lease),
            config=self.ctx.configuration(),
        )
        if refusal and refusal.reason not in outage.reported:
            leases.fenced(self.ctx.database, lease, outages.record_refusal, outage, refusal)
        return refusal

    def _run_agent(self, lease: LeaderLease, fencing: Fencing) -> Fencing:
        """Return the ended fencing. Without the lease, the agent is killed and the fencing stays running."""
        device = self.devices[fencing.node]
        watch = partial(self._require_lease, lease)
        try:
            if fencing.action is FenceAction.OFF:
                fence_agent.power_off(device, watch)
            power = fence_agent.read_power(device, watch)
        except AgentFailed as error:
            return replace(fencing, state=FencingState.FAILED, reason=str(error))
        problem = None
        if power is Power.ON and fencing.action is FenceAction.OFF:
            problem = "the node still reads as on after action=off"
        elif power is Power.OFF and (sign := self._sign_of_life(fencing)):
            problem = f"the node reads as off, but {sign}; its entry in FENCE_FILE may be that of another machine"
        state = FencingState.FAILED if problem else FencingState.DONE
        return replace(fencing, state=state, reason=problem or "", power=power)

    def _sign_of_life(self, fencing: Fencing) -> str | None:
        node = nodes.get(self.ctx.database, fencing.node)
        age = node.sample_age_seconds
        is_fresh = age is not None and age < self.ctx.configuration().node_metrics_max_age_seconds
        if fencing.action is FenceAction.CHECK and is_fresh:
            return f"its last sample is only {age:.0f} s old"
        with suppress(QueueUnavailable):  # the agent's word stands, and an evacuation asks again
            if worker_answers(self.ctx, node):
                return "its worker answers"
        return None

    def _require_lease(self, lease: LeaderLease) -> None:
        if self.stop.is_set():
            raise LeaseLost(lease.name)
        with self.ctx.database.read() as conn:
            leases.check(conn, lease)


def _cancelled(fencing: Fencing, reason: str) -> Fencing:
    return replace(fencing, state=FencingState.CANCELLED, reason=reason)
