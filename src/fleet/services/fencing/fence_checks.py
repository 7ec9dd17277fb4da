"""Gathers the facts for `model/fencing/fence_conditions.py`, and records why a missing node is not fenced."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from fleet.ledger.nodes import fence_tests, outages
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.control_plane.leases import LeaderLease
from fleet.model.errors import Conflict, NoSuch
from fleet.model.fencing import fence_conditions
from fleet.model.fencing.fence_conditions import ClusterFacts, FenceReason, FenceRefusal, NodeFindings, Outage
from fleet.model.fencing.fence_devices import FenceDevice
from fleet.model.fencing.fencing import Power
from fleet.model.fencing.power_readings import PowerReadings
from fleet.services.base.context import Context
from fleet.services.fencing import daily_test, fence_findings
from fleet.services.fencing.control_hosts import ControlHosts
from fleet.services.inventory import nodes

NOT_DUE: Final = FenceRefusal(
    FenceReason.UNKNOWN, "the node has returned or was evacuated, or the settings have changed"
)


@dataclass(kw_only=True)
class FenceChecks:
    ctx: Context
    devices: Mapping[str, FenceDevice]
    steady_seconds: Callable[[LeaderLease], float]
    _answered_at: dict[str, float] = field(default_factory=dict, init=False)  # by the name of a missing node
    _readings: dict[str, PowerReadings] = field(default_factory=dict, init=False)

    def readings(self, outage: Outage) -> PowerReadings:
        known = self._readings.get(outage.name)
        if known is not None and known.outage_at == outage.sample_at:
            return known
        # The block shows that a device has failed, so a host that reads as on now may just have got its power back.
        # An operator often uncordons a repaired host right after switching it on.
        return PowerReadings(outage_at=outage.sample_at, may_be_booting=outage.is_blocked or outage.was_closed)

    def note_power(self, outage: Outage, power: Power | None) -> None:
        self._readings[outage.name] = self.readings(outage).after(power, self.ctx.elapsed())

    def quick_objection(
        self, lease: LeaderLease, outage: Outage, cluster: ClusterFacts, *, is_off: bool
    ) -> FenceRefusal | None:
        """Check what needs no question to a server or the worker."""
        findings = self._with_power(NodeFindings(), outage, is_off=is_off)
        return self._record(lease, outage, self._refusal(lease, outage, cluster, findings, is_off=is_off))

    def could_reading_help(self, lease: LeaderLease, outage: Outage, cluster: ClusterFacts) -> bool:
        """Whether the best reading of its power would end all objections that are quick to check."""
        config = self.ctx.configuration()
        if not outage.has_instances and (outage.may_be_stopped or not config.returns_nodes):
            return False
        return self._refusal(lease, outage, cluster, NodeFindings(stays_off=True), is_off=True) is None

    def objection(
        self, lease: LeaderLease, seen: Outage, own_fencing_id: str = "", *, is_off: bool, blocked_only: bool = False
    ) -> FenceRefusal | None:
        """Check all conditions. The ledger is read after the slow ones, so that its facts are fresh."""
        ctx = self.ctx
        name = seen.name
        needed_server = None if is_off else ControlHosts(ctx).why_needed(self.devices[name].runs)
        try:
            findings = fence_findings.find(
                ctx,
                nodes.get(ctx.database, name),
                is_off=is_off,
                blocked_only=blocked_only,
                reads_on=self.readings(seen).reads_on(ctx.elapsed()),
                is_for_return=not blocked_only and self._begins_return(seen, is_off=is_off),
            )
        except (Conflict, NoSuch):
            return NOT_DUE
        findings = replace(findings, needed_server=needed_server)
        if not blocked_only:
            findings = self._with_power(findings, seen, is_off=is_off)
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
        return self._record(lease, outage, self._refusal(lease, outage, cluster, findings, is_off=is_off))

    def show(self, lease: LeaderLease, outage: Outage, refusal: FenceRefusal | None) -> None:
        """Store the reason that holds now, for the node's condition."""
        reason = None if refusal is None or refusal is NOT_DUE else refusal.reason
        if reason != outage.refusal:
            leases.under_lease(self.ctx.database, lease, outages.set_current_refusal, outage, reason)

    def _begins_return(self, outage: Outage, *, is_off: bool) -> bool:
        """Whether a fencing is worthwhile even if it restarts no guest elsewhere."""
        if not self.ctx.configuration().returns_nodes:
            return False
        if is_off:  # the node gets its probation, unless it has one already or was switched off on purpose
            return not (outage.is_blocked or outage.has_announced_stop or outage.is_proven_off)
        return self.readings(outage).hangs

    def _with_power(self, findings: NodeFindings, outage: Outage, *, is_off: bool) -> NodeFindings:
        readings = self.readings(outage)
        stays_off = is_off and (outage.is_proven_off or (readings.stays_off and not self._misreads(outage.name)))
        return replace(findings, stays_off=stays_off, hangs=readings.hangs)

    def _misreads(self, name: str) -> bool:
        """Whether the device read the host as off while it ran. A single test can meet the host's death."""
        test = fence_tests.latest(self.ctx.database, only_failed=True).get(name)
        return test is not None and test.problem == daily_test.READS_OFF and test.failures >= daily_test.FAILURES_MIN

    def _refusal(
        self, lease: LeaderLease, outage: Outage, cluster: ClusterFacts, findings: NodeFindings, *, is_off: bool
    ) -> FenceRefusal | None:
        return fence_conditions.refusal(
            outage,
            cluster,
            findings,
            device=self.devices.get(outage.name),
            steady_seconds=self.steady_seconds(lease),
            config=self.ctx.configuration(),
            is_off=is_off,
            is_own_host=outage.name == self.ctx.settings.node_name,
        )

    def _record(self, lease: LeaderLease, outage: Outage, refusal: FenceRefusal | None) -> FenceRefusal | None:
        """Write one event for each reason in an outage."""
        if refusal and refusal.reason not in outage.reported:
            leases.under_lease(self.ctx.database, lease, outages.record_refusal, outage, refusal)
        return refusal
