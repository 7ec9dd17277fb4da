"""Fencing in the leading reconciler: the requests of operators, and `AUTO_EVACUATE`.

| step of an automatic fencing                                        | if the reconciler dies after it             |
|---------------------------------------------------------------------|---------------------------------------------|
| 1. Check the conditions (`model/fence_conditions.py`).              | Nothing has happened.                       |
| 2. Record the fencing.                                              | The next leader marks it as interrupted. It |
| 3. Check the conditions again.                                      | waits the whole time again, and then begins |
| 4. Run `off` and `status`, and ask the worker once more.            | at step 1. A second `off` does no harm.     |
| 5. End the fencing, cordon the node and store the evacuation.       | The evacuation continues like any task.     |

| the missing node                                  | step 4                                                   |
|---------------------------------------------------|----------------------------------------------------------|
| was fenced by an operator, and is silent since    | only reads the power, and repeats step 3; `on` stops it  |
| meets all conditions                              | switches level after level, with step 3 before each      |
| must not lose its power, but reads as off already | switches only the level that reads as off                |

The level `ceph` runs no agent. It goes from step 3 to step 5, and the evacuation blocks the node (docs/adr/0059).

| the node's running guests             | `ceph` follows when the levels before it   |
|---------------------------------------|--------------------------------------------|
| are all wholly in Ceph                | have failed, or miss a short time limit    |
| include one on other shared storage   | have failed                                |
| include one that keeps the power on   | do not read as off; they are not switched  |

A failed attempt is repeated from step 1. Each is a stored fencing, so a new leader continues the count.

One thread runs all agents, one at a time. So a running fencing that it finds between two of them has been abandoned.
"""

import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from fleet.ledger.nodes import fencings, outages
from fleet.ledger.records import leases, tasks
from fleet.ledger.records.leases import LeaderLease, LeaseLost
from fleet.model import fence_conditions
from fleet.model.errors import Conflict, NoSuch, QueueUnavailable
from fleet.model.fence_conditions import ATTEMPTS_MAX, ClusterFacts, FenceRefusal, NodeFindings, Outage
from fleet.model.fence_devices import FenceDevice, Level
from fleet.model.fencing import FenceAction, Fencing, FencingState, Power
from fleet.model.task import TaskKind
from fleet.services.base.context import Context
from fleet.services.inventory import nodes
from fleet.services.operations.node_queries import worker_answers
from fleet.services.recovery import blocker, fence_levels
from fleet.services.recovery.control_hosts import ControlHosts
from fleet.services.recovery.fence_levels import Reading
from fleet.services.tasks import fence_findings
from fleet.storage.blocklist import Blocklist
from fleet.telemetry import get_logger, logged_errors

READS_ON_SECONDS: Final = 600  # a host counts as on for this long, since a live BMC also fails some reads
TURN_SECONDS: Final = 1.0
INTERRUPTED: Final = "the reconciler stopped, or lost its lease or its database; the node may be on or off"
NOT_DUE: Final = "the node has returned or was evacuated, or the settings have changed"
ON_AGAIN: Final = "the node reads as on again after its fencing"
ONLY_CEPH: Final = "the node's only fence level is `ceph`, which cuts no power; switch it off yourself"
KEEPS_POWER: Final = "the power was not cut, because a guest outside Ceph could not restart elsewhere"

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
    blocklist: Blocklist | None = None
    stop: threading.Event = field(default_factory=threading.Event)
    _answered_at: dict[str, float] = field(default_factory=dict, init=False)  # by the name of a missing node
    _probed_at: dict[str, float] = field(default_factory=dict, init=False)
    _read_on_at: dict[str, float] = field(default_factory=dict, init=False)

    def run(self, current_lease: Callable[[], LeaderLease | None]) -> None:
        """Use a separate thread, because an agent can take minutes."""
        checked_at = float("-inf")
        while not self.stop.wait(TURN_SECONDS):
            lease = current_lease()
            if lease is None:
                continue
            with logged_errors(_log, "fencing.postponed", "fencing.broke"), suppress(LeaseLost):
                self.serve_requests(lease)
                if self.ctx.elapsed() - checked_at >= self.ctx.configuration().pace.check_seconds:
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
            elif fencing.action is FenceAction.CHECK:
                ended = self._check(lease, fencing)
            elif not self.devices[fencing.node].levels:
                ended = _cancelled(fencing, ONLY_CEPH)
            else:
                ended = self._switch_off(lease, fencing, self.devices[fencing.node].levels * ATTEMPTS_MAX)
            leases.fenced(self.ctx.database, lease, fencings.finish, ended)

    def fence_missing(self, lease: LeaderLease) -> None:
        """Run the agents of at most one node, and record why the ones before it are not fenced."""
        config = self.ctx.configuration()
        if not config.auto_evacuate:
            return
        cluster = outages.read(self.ctx.database)
        for outage in sorted(cluster.outages, key=self._seconds_since_probe, reverse=True):
            # An error with one node must not hide the others.
            with logged_errors(_log, "fencing.not_checked", node=outage.name):
                if outage.is_due(config) and not outage.awaits_retry(config) and self._recover(lease, outage, cluster):
                    return

    def _recover(self, lease: LeaderLease, outage: Outage, cluster: ClusterFacts) -> bool:
        """Return whether an agent may have run."""
        if self._refuses(lease, outage, cluster, NodeFindings(), is_off=True):  # not even if it were off
            return False
        device = self.devices[outage.name]
        levels = device.levels
        if not levels and not outage.is_proven_off:
            return self._block(lease, outage)
        if self._objection(lease, outage, is_off=outage.is_proven_off) is None:
            answering, skipped = self._answering_levels(lease, outage)
            self._fence(lease, outage, answering, is_off=outage.is_proven_off, skipped=skipped)
            return True
        if outage.is_proven_off or self._seconds_since_probe(outage) < self.ctx.configuration().pace.probe_seconds:
            return False
        self._probed_at[outage.name] = self.ctx.elapsed()
        if self._objection(lease, outage, is_off=True):
            return False
        power, level = fence_levels.probe(levels, partial(self._require_lease, lease))
        if power is Power.ON:
            self._read_on_at[outage.name] = self.ctx.elapsed()
        if power is Power.OFF:
            self._fence(lease, outage, [level], is_off=True)
        elif device.ends_with_ceph and not self._block_suffices(outage):
            self._block(lease, outage, skipped=[KEEPS_POWER])
        return True

    def _block(self, lease: LeaderLease, outage: Outage, skipped: Sequence[str] = ()) -> bool:
        """Go straight to the level `ceph`, if its conditions hold."""
        if self._objection(lease, outage, is_off=False, blocked_only=True):
            return False
        self._fence(lease, outage, (), is_off=False, skipped=skipped)
        return True

    def _block_suffices(self, outage: Outage) -> bool:
        return fence_findings.block_suffices(self.ctx, nodes.get(self.ctx.database, outage.name))

    def _answering_levels(self, lease: LeaderLease, outage: Outage) -> tuple[Sequence[Level], list[str]]:
        """Skip the first levels while they are silent, if `ceph` can replace them. Return the rest, and the reasons."""
        device = self.devices[outage.name]
        skipped = []
        if device.ends_with_ceph and not outage.is_proven_off and self._block_suffices(outage):
            for level in device.levels:
                problem = fence_levels.why_silent(level, partial(self._require_lease, lease))
                if problem is None:
                    break
                skipped.append(problem)
        return device.levels[len(skipped) :], skipped

    def _seconds_since_probe(self, outage: Outage) -> float:
        return self.ctx.elapsed() - self._probed_at.get(outage.name, float("-inf"))

    def _fence(
        self, lease: LeaderLease, outage: Outage, levels: Sequence[Level], *, is_off: bool, skipped: Sequence[str] = ()
    ) -> None:
        """Without `levels`, only `ceph` is left. `skipped` says why."""
        ctx = self.ctx
        name = outage.name
        action = FenceAction.OFF if levels else FenceAction.BLOCK
        if outage.is_proven_off:
            action = FenceAction.CHECK
        fencing = Fencing(id=ctx.new_uuid(), node=name, action=action, state=FencingState.RUNNING)
        fencing = leases.fenced(ctx.database, lease, fencings.insert, fencing, outage.sample_at)
        ctx.fault("reconciler_after_fencing_recorded")
        find_objection = partial(self._objection, lease, outage, fencing.id, is_off=is_off)
        objection = find_objection(blocked_only=action is FenceAction.BLOCK)
        if objection:
            ended = _cancelled(fencing, objection)
        elif action is FenceAction.CHECK:
            ended = self._confirm(lease, fencing, find_objection)
        elif action is FenceAction.BLOCK:
            ended = replace(fencing, state=FencingState.DONE, reason="; ".join(skipped))
        else:
            ended = self._switch_off(lease, fencing, levels, find_objection)
            if ended.power is Power.ON:
                self._read_on_at[name] = ctx.elapsed()
            if ended.power is not Power.OFF and self.devices[name].ends_with_ceph:
                objection = find_objection(is_off=False, blocked_only=True)
                ended = _continued_with_ceph(ended, objection)
        if ended.state is FencingState.DONE:
            ctx.fault("reconciler_after_power_off")
            try:
                node = nodes.get(ctx.database, name)
                planned = fence_findings.plan_evacuation(ctx, node, blocked_only=ended.action is FenceAction.BLOCK)
                evacuation = replace(planned, id=fencing.id)
                leases.fenced(ctx.database, lease, fencings.finish_with_evacuation, ended, evacuation)
                return
            except (Conflict, NoSuch) as error:
                if tasks.running(ctx.database, TaskKind.EVACUATE, name) is None:  # else an operator was faster
                    ended = replace(ended, state=FencingState.FAILED, reason=f"no evacuation began: {error.detail}")
        leases.fenced(ctx.database, lease, fencings.finish, ended)

    def _objection(
        self,
        lease: LeaderLease,
        seen: Outage,
        own_fencing_id: str = "",
        *,
        is_off: bool,
        blocked_only: bool = False,
    ) -> str | None:
        """Check all conditions. The ledger is read after the slow ones, so that its facts are fresh."""
        ctx = self.ctx
        name = seen.name
        reads_on = ctx.elapsed() - self._read_on_at.get(name, float("-inf")) < READS_ON_SECONDS
        needed_server = None if is_off else ControlHosts(ctx).why_needed(self.devices[name].runs)
        try:
            node = nodes.get(ctx.database, name)
            findings = fence_findings.find(ctx, node, is_off=is_off, blocked_only=blocked_only, reads_on=reads_on)
        except (Conflict, NoSuch):
            return NOT_DUE
        findings = replace(findings, needed_server=needed_server)
        ctx.configuration.forget()
        if findings.worker_answers:
            self._answered_at[name] = ctx.elapsed()
            if seen.is_proven_off:  # the next leader must not rely on the proof either
                outages.record_sign_of_life(ctx.database, name)
        # One of the many checks of a long outage could meet a worker that only restarts or reconnects.
        if ctx.elapsed() - self._answered_at.get(name, float("-inf")) < ctx.configuration().fence_after_seconds:
            findings = replace(findings, worker_answers=True)
        cluster = outages.read(ctx.database, own_fencing_id)
        outage = next((outage for outage in cluster.outages if outage.name == name), None)
        if outage is None or not outage.is_due(ctx.configuration()):
            return NOT_DUE
        if outage.sample_at != seen.sample_at or outage.is_proven_off != seen.is_proven_off:
            return NOT_DUE
        refusal = self._refuses(lease, outage, cluster, findings, is_off=is_off)
        return refusal.detail if refusal else None

    def _refuses(
        self, lease: LeaderLease, outage: Outage, cluster: ClusterFacts, findings: NodeFindings, *, is_off: bool
    ) -> FenceRefusal | None:
        """Return the refusal, and record it once for each reason in an outage."""
        refusal = fence_conditions.refusal(
            outage,
            cluster,
            findings,
            device=self.devices.get(outage.name),
            steady_seconds=self.steady_seconds(lease),
            config=self.ctx.configuration(),
            is_off=is_off,
            is_own_host=outage.name == self.ctx.settings.node_name,
        )
        if refusal and refusal.reason not in outage.reported:
            leases.fenced(self.ctx.database, lease, outages.record_refusal, outage, refusal)
        return refusal

    def _switch_off(
        self,
        lease: LeaderLease,
        fencing: Fencing,
        levels: Sequence[Level],
        find_objection: Callable[[], str | None] = lambda: None,
    ) -> Fencing:
        """Return the ended fencing. Without the lease, the agent is killed and the fencing stays running."""
        problems: list[str] = []
        power = None  # the last answer: a silent level must not hide that an earlier one read as on
        for level in levels:
            objection = find_objection() if problems else None  # the failed level may have taken minutes
            if objection:
                problems.append(f"no further level was tried: {objection}")
                break
            reading = fence_levels.switch_off(level, partial(self._require_lease, lease))
            if reading.problem is None:
                return self._ended(fencing, reading)
            power = reading.power or power
            if reading.problem not in problems:
                problems.append(reading.problem)
        return self._ended(fencing, Reading(power, "; ".join(problems)))

    def _check(self, lease: LeaderLease, fencing: Fencing) -> Fencing:
        device = self.devices[fencing.node]
        reading = fence_levels.check(device.levels, partial(self._require_lease, lease))
        unblockable = blocker.why_unblockable(self.ctx, self.blocklist, fencing.node) if device.ends_with_ceph else None
        if unblockable:
            problems = filter(None, (reading.problem, f"level `ceph`: {unblockable}"))
            reading = Reading(reading.power, "; ".join(problems))
        if reading.problem and reading.power is Power.OFF:  # a failure with `off` stands for a sign of life
            reading = Reading(None, reading.problem)
        return self._ended(fencing, reading)

    def _confirm(self, lease: LeaderLease, fencing: Fencing, find_objection: Callable[[], str | None]) -> Fencing:
        """The operator's fencing is the proof, so a device that no longer answers changes nothing."""
        power, _ = fence_levels.probe(self.devices[fencing.node].levels, partial(self._require_lease, lease))
        ended = self._ended(fencing, Reading(power, ON_AGAIN if power is Power.ON else None))
        if ended.state is FencingState.FAILED:
            return ended
        objection = find_objection()  # a silent device takes long enough for the node to return
        return _cancelled(ended, objection) if objection else ended

    def _ended(self, fencing: Fencing, reading: Reading) -> Fencing:
        power, problem = reading
        sign = self._sign_of_life(fencing) if power is Power.OFF else None
        if sign:
            problem = f"the node reads as off, but {sign}; its entry in FENCE_FILE may be that of another machine"
        state = FencingState.FAILED if problem else FencingState.DONE
        return replace(fencing, state=state, reason=problem or "", power=power)

    def _sign_of_life(self, fencing: Fencing) -> str | None:
        node = nodes.get(self.ctx.database, fencing.node)
        age = node.sample_age_seconds
        max_age_seconds = self.ctx.configuration().node_metrics_max_age_seconds
        is_fresh = age is not None and age < node.sign_of_life_seconds(max_age_seconds)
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


def _continued_with_ceph(failed: Fencing, objection: str | None) -> Fencing:
    if objection:
        return replace(failed, reason=f"{failed.reason}; the level `ceph` was not tried: {objection}")
    return replace(failed, action=FenceAction.BLOCK, state=FencingState.DONE)


def _cancelled(fencing: Fencing, reason: str) -> Fencing:
    return replace(fencing, state=FencingState.CANCELLED, reason=reason)
