"""Fencing in the leading reconciler: the requests of operators, and `AUTO_EVACUATE`.

| step of an automatic fencing                                        | if the reconciler dies after it             |
|---------------------------------------------------------------------|---------------------------------------------|
| 1. Check the conditions (`fence_checks.py`).                        | Nothing has happened.                       |
| 2. Record the fencing.                                              | The next leader marks it as interrupted. It |
| 3. Check the conditions again.                                      | waits the whole time again, and then begins |
| 4. Run `off` and `status`, and ask the worker once more.            | at step 1. A second `off` does no harm.     |
| 5. End the fencing, cordon the node and store the evacuation.       | The evacuation continues like any task.     |

| the missing node                                  | step 4                                                   |
|---------------------------------------------------|----------------------------------------------------------|
| was fenced by an operator, and is silent since    | only reads the power, and repeats step 3; `on` stops it  |
| meets all conditions                              | switches level after level, with step 3 before each      |
| must not lose its power, but reads as off already | reads that level once more, and switches only it         |
| is blocked, and reads as off twice or on for long | as above, but `ceph` is not tried again                  |

The level `ceph` runs no agent. It goes from step 3 to step 5, and the evacuation blocks the node (docs/adr/0059).

| the node's running guests             | `ceph` follows when the levels before it   |
|---------------------------------------|--------------------------------------------|
| are all wholly in Ceph                | have failed, or miss a short time limit    |
| include one on other shared storage   | have failed                                |
| include one that keeps the power on   | do not read as off; they are not switched  |

A failed attempt is repeated from step 1. Each is a stored fencing, so a new leader continues the back-off.
With `AUTO_RETURN`, step 4 first stores what the power reads, and step 5 begins the node's return (`node_return.py`).

One thread runs all fencings, one at a time. So a running fencing that it finds between two of them has been abandoned.
"""

import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from fleet.ledger.nodes import fencings, outages
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.control_plane.leases import LeaderLease, LeaseLost
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import RECOVERY, Actor
from fleet.model.errors import Conflict, NoSuch, QueueUnavailable
from fleet.model.fencing.fence_conditions import ATTEMPTS_MAX, ClusterFacts, FenceReason, FenceRefusal, Outage
from fleet.model.fencing.fence_devices import FenceDevice, Level
from fleet.model.fencing.fencing import FenceAction, Fencing, FencingState, Power
from fleet.model.tasks.task import TaskKind
from fleet.services.base.context import Context
from fleet.services.fencing import fence_findings, fence_levels
from fleet.services.fencing.fence_checks import NOT_DUE, FenceChecks
from fleet.services.fencing.fence_levels import Reading
from fleet.services.fencing.node_return import Returner
from fleet.services.inventory import nodes
from fleet.services.operations.node.node_queries import worker_answers
from fleet.services.recovery import blocker
from fleet.storage.blocklist import Blocklist
from fleet.telemetry import get_logger, logged_errors

TURN_SECONDS: Final = 1.0
INTERRUPTED: Final = "the reconciler stopped, or lost its lease or its database; the node may be on or off"
ON_AGAIN: Final = "the node reads as on again after its fencing"
NO_LONGER_OFF: Final = "the node no longer reads as off"
ONLY_CEPH: Final = "the node's only fence level is `ceph`, which cuts no power; switch it off yourself"
KEEPS_POWER: Final = "the power was not cut, because a guest outside Ceph could not restart elsewhere"
HAS_RETURNED: Final = "the node was missing at the request, and has returned since"
_NO_READING_HELPS: Final = frozenset({FenceReason.WORKER_ANSWERS, FenceReason.QUEUE_ERROR})

_log = get_logger(__name__)


class _HasReturned(Exception):
    pass


def request(ctx: Context, name: str, action: FenceAction, by: Actor) -> Fencing:
    """Store an operator's request. Only the reconciler can read `FENCE_FILE`."""
    node = nodes.get(ctx.database, name)
    fencing = Fencing(
        id=ctx.new_uuid(),
        node=node.name,
        action=action,
        state=FencingState.REQUESTED,
        by=by,
        outage_at=outages.began_at(ctx.database, node.name),
    )
    return ctx.database.unit(lambda conn: fencings.insert(conn, fencing))


@dataclass(kw_only=True)
class Fencer:
    ctx: Context
    devices: Mapping[str, FenceDevice]
    steady_seconds: Callable[[LeaderLease], float]
    blocklist: Blocklist | None = None
    stop: threading.Event = field(default_factory=threading.Event)
    _checks: FenceChecks = field(init=False)
    _returner: Returner = field(init=False)

    def __post_init__(self) -> None:
        self._checks = FenceChecks(ctx=self.ctx, devices=self.devices, steady_seconds=self.steady_seconds)
        self._returner = Returner(ctx=self.ctx, devices=self.devices, require_lease=self._require_lease)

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
                    self.return_fenced(lease)

    def serve_requests(self, lease: LeaderLease) -> None:
        for fencing in fencings.unfinished(self.ctx.database):
            if fencing.action is FenceAction.READ and fencing.node in self.devices:  # `vouching.py` serves it
                continue
            if fencing.state is FencingState.RUNNING:
                ended = replace(fencing, state=FencingState.INTERRUPTED, reason=INTERRUPTED)
            elif fencing.node not in self.devices:
                ended = _cancelled(fencing, f"the reconciler's FENCE_FILE does not name node {fencing.node}")
            elif not leases.under_lease(self.ctx.database, lease, fencings.begin, fencing):
                ended = _cancelled(fencing, fencings.NOT_PICKED_UP)
            elif fencing.action is FenceAction.CHECK:
                ended = self._check(lease, fencing)
            elif not self.devices[fencing.node].levels:
                ended = _cancelled(fencing, ONLY_CEPH)
            else:
                ended = self._switch_off_on_request(lease, fencing)
            leases.under_lease(self.ctx.database, lease, fencings.finish, ended)

    def _switch_off_on_request(self, lease: LeaderLease, fencing: Fencing) -> Fencing:
        """A BMC gets its power back together with its host. A later attempt must not hit the guests that run again."""
        if not fencing.node_was_missing:  # the node may have gone missing while the request waited
            fencing = replace(fencing, outage_at=outages.began_at(self.ctx.database, fencing.node))
        return self._switch_off(lease, fencing, self.devices[fencing.node].levels * ATTEMPTS_MAX, lambda: None)

    def fence_missing(self, lease: LeaderLease) -> None:
        """Run the agents of at most one node, and record why the ones before it are not fenced."""
        config = self.ctx.configuration()
        if not config.auto_evacuate:
            return
        cluster = outages.read(self.ctx.database)
        for outage in sorted(cluster.outages, key=lambda outage: self._checks.readings(outage).read_at):
            # An error with one node must not hide the others.
            with logged_errors(_log, "fencing.not_checked", node=outage.name):
                if outage.is_due(config) and not outage.awaits_retry(config) and self._recover(lease, outage, cluster):
                    return

    def return_fenced(self, lease: LeaderLease) -> None:
        self._returner.advance(lease)

    def _recover(self, lease: LeaderLease, outage: Outage, cluster: ClusterFacts) -> bool:
        """Return whether an agent may have run."""
        checks = self._checks
        is_off = outage.is_proven_off
        refusal = checks.quick_objection(lease, outage, cluster, is_off=is_off)
        if refusal is None:
            blocked_only = not is_off and not self.devices[outage.name].levels
            refusal = checks.objection(lease, outage, is_off=is_off, blocked_only=blocked_only)
        checks.show(lease, outage, refusal)
        if refusal is None:
            answering, skipped = self._answering_levels(lease, outage)
            self._fence(lease, outage, answering, is_off=is_off, skipped=skipped)
            return True
        if is_off or refusal is NOT_DUE or refusal.reason in _NO_READING_HELPS:
            return False
        if not checks.readings(outage).is_due(self.ctx.elapsed(), self.ctx.configuration().pace):
            return False
        if not checks.could_reading_help(lease, outage, cluster) or not self.devices[outage.name].levels:
            return False
        self._probe(lease, outage)
        return True

    def _probe(self, lease: LeaderLease, outage: Outage) -> None:
        """Read the power of a node that must not lose it."""
        checks = self._checks
        device = self.devices[outage.name]
        power, level = fence_levels.probe(device.levels, partial(self._require_lease, lease))
        checks.note_power(outage, power)
        if power is Power.OFF:
            if not self._lives_while_off(lease, outage) and checks.objection(lease, outage, is_off=True) is None:
                self._fence(lease, outage, [level], is_off=True)
            return
        if not device.ends_with_ceph or self._block_suffices(outage):
            return
        if checks.objection(lease, outage, is_off=False, blocked_only=True) is None:
            self._fence(lease, outage, (), is_off=False, skipped=[KEEPS_POWER])

    def _lives_while_off(self, lease: LeaderLease, outage: Outage) -> bool:
        """Store such a contradiction as a failed check. The worker may be stopped next, while its guests run on."""
        check = Fencing(
            id=self.ctx.new_uuid(),
            node=outage.name,
            action=FenceAction.CHECK,
            state=FencingState.RUNNING,
            outage_at=outage.sample_at,
            by=RECOVERY,
        )
        ended = self._ended(check, Reading(Power.OFF))
        if ended.state is FencingState.FAILED:
            leases.under_lease(self.ctx.database, lease, fencings.insert_ended, ended)
        return ended.state is FencingState.FAILED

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

    def _fence(
        self, lease: LeaderLease, outage: Outage, levels: Sequence[Level], *, is_off: bool, skipped: Sequence[str] = ()
    ) -> None:
        """Without `levels`, only `ceph` is left. `skipped` says why."""
        ctx = self.ctx
        name = outage.name
        action = FenceAction.OFF if levels else FenceAction.BLOCK
        if outage.is_proven_off:
            action = FenceAction.CHECK
        power_before = Power.ON if self._checks.readings(outage).hangs else None
        if is_off:
            power_before = Power.OFF
        fencing = Fencing(
            id=ctx.new_uuid(),
            node=name,
            action=action,
            state=FencingState.RUNNING,
            power_before=power_before,
            outage_at=outage.sample_at,
            by=RECOVERY,
        )
        fencing = leases.under_lease(ctx.database, lease, fencings.insert, fencing)
        ctx.fault("reconciler_after_fencing_recorded")
        find_objection = partial(self._checks.objection, lease, outage, fencing.id, is_off=is_off)
        objection = find_objection(blocked_only=action is FenceAction.BLOCK)
        if objection:
            ended = _cancelled(fencing, objection.detail)
        elif action is FenceAction.CHECK:
            ended = self._confirm(lease, fencing, find_objection)
        elif action is FenceAction.BLOCK:
            ended = replace(fencing, state=FencingState.DONE, reason="; ".join(skipped))
        elif is_off and not self._is_still_off(lease, outage, levels[0]):
            ended = _cancelled(fencing, NO_LONGER_OFF)
        else:
            ended = self._switch_off(lease, fencing, levels, find_objection)
            if ended.power is Power.ON:
                self._checks.note_power(outage, Power.ON)
            has_failed = ended.state is FencingState.FAILED and ended.power is not Power.OFF
            if has_failed and self.devices[name].ends_with_ceph:
                objection = find_objection(is_off=False, blocked_only=True)
                ended = _continued_with_ceph(ended, objection)
        if ended.state is FencingState.DONE:
            ctx.fault("reconciler_after_power_off")
            try:
                node = nodes.get(ctx.database, name)
                planned = fence_findings.plan_evacuation(ctx, node, blocked_only=ended.action is FenceAction.BLOCK)
                evacuation = replace(planned, id=fencing.id)
                returns_from = outage.sample_at if ctx.configuration().returns_nodes else None
                leases.under_lease(
                    ctx.database, lease, fencings.finish_with_evacuation, ended, evacuation, returns_from
                )
                return
            except (Conflict, NoSuch) as error:
                running = tasks.running(ctx.database, TaskKind.EVACUATE, name)
                if running is None or running.is_blocked_only:  # else an operator was faster
                    ended = replace(ended, state=FencingState.FAILED, reason=f"no evacuation began: {error.detail}")
        leases.under_lease(ctx.database, lease, fencings.finish, ended)

    def _is_still_off(self, lease: LeaderLease, outage: Outage, level: Level) -> bool:
        """The checks take seconds. An `off` must not hit a host that a person has switched on meanwhile."""
        power = fence_levels.power_of(fence_levels.read(level, partial(self._require_lease, lease)))
        self._checks.note_power(outage, power)
        return power is Power.OFF

    def _switch_off(
        self,
        lease: LeaderLease,
        fencing: Fencing,
        levels: Sequence[Level],
        find_objection: Callable[[], FenceRefusal | None],
    ) -> Fencing:
        """Return the ended fencing. Without the lease, the agent is killed and the fencing stays running."""
        problems: list[str] = []
        power = None  # the last answer: a silent level must not hide that an earlier one read as on
        has_sent_off = False

        def before_off() -> None:
            nonlocal has_sent_off
            if fencing.node_was_missing and outages.began_at(self.ctx.database, fencing.node) != fencing.outage_at:
                raise _HasReturned
            has_sent_off = True

        for level in levels:
            objection = find_objection() if problems else None  # the failed level may have taken minutes
            if objection:
                problems.append(f"no further level was tried: {objection.detail}")
                break
            if fencing.automatic and fencing.power_before is None and self.ctx.configuration().returns_nodes:
                fencing = self._note_power_before(lease, fencing, level)
            try:
                reading = fence_levels.switch_off(level, partial(self._require_lease, lease), before_off)
            except _HasReturned:
                if not has_sent_off:
                    return _cancelled(fencing, HAS_RETURNED)
                problems.append(f"no further device was switched: {HAS_RETURNED}")
                break
            if reading.problem is None:
                return self._ended(fencing, reading)
            power = reading.power or power
            if reading.problem not in problems:
                problems.append(reading.problem)
        return self._ended(fencing, Reading(power, "; ".join(problems)))

    def _note_power_before(self, lease: LeaderLease, fencing: Fencing, level: Level) -> Fencing:
        """Store the reading before `off` is sent, after which no leader could find it out."""
        power = fence_levels.read_quickly(level, partial(self._require_lease, lease))
        if power is not None:
            leases.under_lease(self.ctx.database, lease, fencings.note_power_before, fencing, power)
        return replace(fencing, power_before=power)

    def _check(self, lease: LeaderLease, fencing: Fencing) -> Fencing:
        device = self.devices[fencing.node]
        reading = fence_levels.check(device.levels, partial(self._require_lease, lease))
        unblockable = blocker.why_unblockable(
            self.ctx, self.blocklist, fencing.node, is_fence_level=device.ends_with_ceph
        )
        if unblockable:
            subject = "level `ceph`" if device.ends_with_ceph else "Ceph's blocklist"
            problems = filter(None, (reading.problem, f"{subject}: {unblockable}"))
            reading = Reading(reading.power, "; ".join(problems))
        if reading.problem and reading.power is Power.OFF:  # a failure with `off` stands for a sign of life
            reading = Reading(None, reading.problem)
        return self._ended(fencing, reading)

    def _confirm(
        self, lease: LeaderLease, fencing: Fencing, find_objection: Callable[[], FenceRefusal | None]
    ) -> Fencing:
        """The operator's fencing is the proof, so a device that no longer answers changes nothing."""
        power, _ = fence_levels.probe(self.devices[fencing.node].levels, partial(self._require_lease, lease))
        ended = self._ended(fencing, Reading(power, ON_AGAIN if power is Power.ON else None))
        if ended.state is FencingState.FAILED:
            return ended
        objection = find_objection()  # a silent device takes long enough for the node to return
        return _cancelled(ended, objection.detail) if objection else ended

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


def _continued_with_ceph(failed: Fencing, objection: FenceRefusal | None) -> Fencing:
    if objection:
        return replace(failed, reason=f"{failed.reason}; the level `ceph` was not tried: {objection.detail}")
    return replace(failed, action=FenceAction.BLOCK, state=FencingState.DONE)


def _cancelled(fencing: Fencing, reason: str) -> Fencing:
    return replace(fencing, state=FencingState.CANCELLED, reason=reason)
