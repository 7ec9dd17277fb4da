"""Placing: decide on a snapshot, then walk the ranked nodes until one admits.

A decision binds nothing; the guard does. So a walk (`placement/walk.py`) goes on after a refusal, skips rows that are
locked, and answers "out of capacity" only when that is proven: every candidate refused on capacity, no lock skipped, in
time, on a fresh snapshot. A rule that others broke meanwhile is contention too: the next attempt sees them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from decimal import Decimal
from typing import Any

import numpy as np

from fleet.ledger.apply import apply
from fleet.ledger.plan import AddCharge, Guards, Outdated, Plan
from fleet.ledger.records import decisions, events
from fleet.ledger.records.decisions import DecisionRow
from fleet.model import capacity
from fleet.model.admission import AdmissionOutcome, Admitted, AlreadyPlaced, Refused, RuleBroken
from fleet.model.cluster_config import ClusterConfig
from fleet.model.decision import Decision
from fleet.model.errors import DatabaseUnavailable
from fleet.model.request import PlacementRequest, Reason
from fleet.model.resources import Amounts
from fleet.placement.explain.audit import NO_COUNTERS
from fleet.placement.pipeline import decide
from fleet.placement.rules.enforced import Constraints
from fleet.placement.storage.record import encode_decision
from fleet.placement.walk import DEADLINE_SECONDS, CandidateIterator, Refresh, Try
from fleet.services.context import Context
from fleet.services.explaining import guard_denial, waiver
from fleet.services.explaining.remedies import Remedies, of_guard, of_refusal
from fleet.services.scheduling.snapshots import View

WALK_STORED_MAX = 50
NONE_UNTRIED = "every node that fits was tried for this instance already"
WRITE_FAILED = "instance placement write failed"
ON_COUNTERS = ("sufficient_idle_cpu", "sufficient_idle_memory", "sufficient_free_disk", "instance_slots", "gpu")


@dataclass(frozen=True, slots=True)
class Candidate:
    """The node that is tried next: what a new instance would be charged there, and what else the plan is made from."""

    charge: AddCharge
    guards: Guards
    node: str
    backend: str
    decision: DecisionRow

    @property
    def node_id(self) -> int:
        """The node's id."""
        return self.charge.node_id


Planner = Callable[[Candidate], Plan]


@dataclass(frozen=True, slots=True, kw_only=True)
class Placing:
    """One thing to place. `plan` says what is written when a candidate admits.

    `tried` are the nodes that a create has left, or leaves now: none of them is chosen again.
    `charged` is what its charge is to hold where that is not the request's: an instance that is placed again keeps the
    overhead it was made with. `only_here`: one node was decided on without a stage, so what makes it ineligible is the
    answer, and no reason to try again.
    """

    request: PlacementRequest
    instance_uuid: str
    namespace: str
    plan: Planner
    tried: Collection[int] = ()
    charged: Amounts | None = None
    only_here: bool = False


@dataclass(frozen=True, slots=True)
class Placed:
    """The instance holds its charge on `node`; `is_new`: since now."""

    node_id: int
    node: str
    decision_id: str
    is_new: bool


@dataclass(frozen=True, slots=True)
class Refusal:
    """Why nothing was placed: a `code` for programs, one sentence, and how many nodes by stage and reason.

    `remedies` finds what would have helped; None: it is not looked for.
    """

    code: str
    detail: str
    decision_id: str | None = None
    stage: str = ""
    transient: bool = False
    counts: Mapping[str, Mapping[str, int]] = field(default_factory=dict)
    extra: Mapping[str, Any] = field(default_factory=dict)
    remedies: Callable[[], Remedies] | None = field(default=None, compare=False, repr=False)


def place(ctx: Context, placing: Placing) -> Placed | Refusal | Outdated:
    """Decide and admit. Outdated: a row that the plan changes, or needs, is not what it was made for.

    Raises:
        InvalidRequest: the request breaks a rule that needs the fleet's configuration (an unknown strategy).
        DatabaseUnavailable: the ledger could not be reached: nothing is known, nothing was placed.
    """
    return _Attempts(ctx, placing).run()


def first_plan(ctx: Context, placing: Placing, view: View) -> Plan | None:
    """Decide on a given view and return the plan that `place` would try first; None: no node fits there."""
    return _Attempts(ctx, placing).first_plan(view)


class _Attempts:
    """One walk and the snapshots that its attempts are decided on."""

    def __init__(self, ctx: Context, placing: Placing) -> None:
        self._ctx = ctx
        self._placing = placing
        self._config: ClusterConfig = ctx.configuration()
        self._amounts = placing.charged or placing.request.amounts(self._config.instance_overhead_mb)
        self._demand = capacity.demand_at_admission(placing.request.cpus, self._config.scheduler_demand_per_vcpu)
        self._walk = CandidateIterator(late=self._late, draw=self._draw, only_here=placing.only_here)
        self._decision_id = ctx.new_uuid()
        self._document = placing.request.model_dump(mode="json", exclude_defaults=True)
        self._tries: list[dict[str, Any]] = []
        self._started = ctx.elapsed()
        self._deadline = float("inf")

    def first_plan(self, view: View) -> Plan | None:
        began = self._ctx.elapsed()
        decision = decide(self._placing.request, view.snapshot, self._ctx.seed())
        self._ctx.decided(self._ctx.elapsed() - began, decision.outcome)
        if decision.refused or not self._rank(view, decision):
            return None
        step = next(self._walk.steps())
        assert isinstance(step, Try), "a walk over ranked nodes begins with one of them"
        return self._plan(view, decision, step)

    def run(self) -> Placed | Refusal | Outdated:
        """Walk until placed, proven full, or out of time."""
        view, decision = self._decide(None)
        self._ctx.fault("place_after_decide")
        if decision.outcome == "refused":
            return self._refuse_by_decision(view, decision)
        if not self._ctx.database.is_sqlite:
            # The walk is what is bounded: a first snapshot may take longer, and proves nothing about locks. SQLite has
            # no busy rows: the file's write lock is waited for, outside the 0.4 s.
            self._deadline = self._ctx.elapsed() + DEADLINE_SECONDS
        if not self._rank(view, decision):
            return Refusal("out_of_capacity", NONE_UNTRIED, transient=True, counts=decision.counts)
        for step in self._walk.steps():
            if isinstance(step, Refresh):
                self._ctx.sleep(self._ctx.uniform(0, step.pause_seconds))
                view, decision = self._decide(self._ctx.elapsed())
                if decision.outcome == "refused":
                    return self._refuse_by_decision(view, decision)
                self._rank(view, decision)
                continue
            outcome = self._try(view, decision, step)
            if isinstance(outcome, Admitted | AlreadyPlaced):
                return self._placed(view, outcome)
            if isinstance(outcome, Outdated):
                return outcome
            self._walk.tried(step.index, outcome)
        return self._give_up(view, decision)

    def _give_up(self, view: View, decision: Decision) -> Refusal:
        """Say why nobody admitted.

        One more look tells a fleet that is full by now, or rules that nobody satisfies, from nodes that are only
        locked; and a decision that refuses says what would help. Of an only node it shows what stands in the way there,
        which no attempt looked at again.
        """
        if self._walk.ended_by is None or self._placing.only_here:
            view, decision = self._decide(self._ctx.elapsed())
            if decision.outcome == "refused":
                return self._refuse_by_decision(view, decision)
        return self._refuse_by_guard(view, decision)

    def _decide(self, fresh_since: float | None) -> tuple[View, Decision]:
        """Decide on a cheap view; a refusal is believed only on a snapshot that was read after the request came."""
        view, decision = self._decide_on(fresh_since)
        if decision.outcome == "refused" and fresh_since is None:
            view, decision = self._decide_on(self._started)
        return view, decision

    def _decide_on(self, fresh_since: float | None) -> tuple[View, Decision]:
        request, began = self._placing.request, self._ctx.elapsed()
        try:
            fleet = self._ctx.snapshots.view(fresh_since=fresh_since, gpus=request.gpus > 0)
            view = self._ctx.neighbours.around(fleet, request, fresh_since=fresh_since)
        except DatabaseUnavailable as error:
            effect = f"nothing was decided: {error.public_message}"
            self._tell(NO_COUNTERS, {"degraded_stages": ON_COUNTERS, "effect": effect, "candidates": None})
            raise
        decision = decide(request, view.snapshot, self._ctx.seed())
        self._ctx.decided(self._ctx.elapsed() - began, decision.outcome)
        return view, decision

    def _rank(self, view: View, decision: Decision) -> bool:
        """Begin an attempt on what was decided, without the nodes that were tried before. False: none is left."""
        ranked, over = decision.ranked_indices, decision.over_demand
        for node_id in self._placing.tried:
            elsewhere = ranked != view.snapshot.index_of_id(node_id)
            ranked, over = ranked[elsewhere], over[elsewhere]
        last = self._ctx.failing.last()
        if last and self._placing.request.reason is not Reason.RESIZE:
            fails = np.isin(ranked, [view.snapshot.index_of_id(node_id) for node_id in last])
            if fails.any() and not fails.all():
                first = view.snapshot.name(int(ranked[fails][0]))
                self._tries.append({"outcome": "failing", "nodes": int(np.count_nonzero(fails)), "first": first})
                order = np.argsort(fails, kind="stable")
                ranked, over = ranked[order], over[order]
        left_out = ranked[over]
        if len(left_out):
            first = view.snapshot.name(int(left_out[0]))
            note = {"outcome": "skipped", "reason": "over_demand_target", "nodes": len(left_out), "first": first}
            self._tries.append(note)
        self._walk.rank(ranked[~over], left_out)
        return len(ranked) > 0

    def _late(self) -> bool:
        return self._ctx.elapsed() >= self._deadline

    def _draw(self, count: int, *_event: object) -> Sequence[float]:
        return [self._ctx.uniform(0, 1) for _ in range(count)]

    def _plan(self, view: View, decision: Decision, step: Try) -> Plan:
        placing, node_id, name = self._placing, view.snapshot.node_id(step.index), view.snapshot.name(step.index)
        charge = AddCharge(
            instance_uuid=placing.instance_uuid,
            namespace=placing.namespace,
            node_id=node_id,
            amounts=self._amounts,
            demand=self._demand,
            gpus=placing.request.gpu_request,
            sleepy=placing.request.is_sleepy,
        )
        guards = Guards(
            sample_age_max_seconds=self._config.node_metrics_max_age_seconds,
            target_load=Decimal(0) if step.waived else self._config.scheduler_target_load,
            claim_hard=self._config.claim_enforcement == "hard",
            admit_unsized=self._config.admit_unsized_nodes,
            rules=Constraints.of(placing.request, decision.overridden),
            wait=step.wait,
        )
        backend = view.snapshot.frame.roster.traits[step.index].backend
        row = self._row(view, decision, node_id, waived=step.waived)
        return placing.plan(Candidate(charge, guards, name, backend, row))

    def _try(self, view: View, decision: Decision, step: Try) -> AdmissionOutcome | Outdated:
        name = view.snapshot.name(step.index)
        try:
            plan = self._plan(view, decision, step)
            (outcome,) = apply(self._ctx.database, [plan])
        except DatabaseUnavailable as error:
            self._tell(WRITE_FAILED, {"node": name, "error": error.public_message})
            raise
        assert isinstance(outcome, AdmissionOutcome | Outdated), "the plan of a placing charges a node"
        if isinstance(outcome, Admitted) and not outcome.unguarded and isinstance(plan.charge, AddCharge):
            self._ctx.snapshots.admitted(view, view.after(plan.charge))
        if not isinstance(outcome, Outdated):
            self._remember(name, outcome, waived=step.waived)
        return outcome

    def _tell(self, message: str, payload: Mapping[str, Any]) -> None:
        """Write to the log what no event can be kept of: its database does not answer."""
        events.tell("instance", self._placing.instance_uuid, message, payload, "error")

    def _remember(self, name: str, outcome: AdmissionOutcome, *, waived: bool) -> None:
        note: dict[str, Any] = {"node": name, "outcome": type(outcome).__name__.lower()}
        if waived:
            note["demand_waived"] = True
        if isinstance(outcome, Refused):
            note |= guard_denial.note_of(outcome)
        if isinstance(outcome, RuleBroken):
            note["rule"] = outcome.rule
        self._tries.append(note)

    def _placed(self, view: View, outcome: Admitted | AlreadyPlaced) -> Placed:
        index = view.snapshot.index_of_id(outcome.node_id)
        name = view.snapshot.name(index) if index >= 0 else ""
        return Placed(outcome.node_id, name, self._decision_id, isinstance(outcome, Admitted))

    def _refuse_by_decision(self, view: View, decision: Decision) -> Refusal:
        code = decision.code or "out_of_capacity"
        self._store_refusal(view, decision, code, decision.summary)
        return Refusal(
            code,
            decision.summary,
            self._decision_id,
            stage=decision.stage or "",
            transient=decision.transient,
            counts=decision.counts,
            remedies=lambda: of_refusal(self._placing.request, view.snapshot, decision),
        )

    def _refuse_by_guard(self, view: View, decision: Decision) -> Refusal:
        fleet, request = view.snapshot, self._placing.request
        answer = guard_denial.said(self._walk, lambda node_id: fleet.name(fleet.index_of_id(node_id)))
        self._store_refusal(view, decision, answer.code, answer.detail)
        walk = tuple(self._tries)
        return Refusal(
            answer.code,
            answer.detail,
            self._decision_id,
            stage="capacity_guard",
            transient=True,
            counts=decision.counts,
            extra=answer.extra,
            remedies=lambda: of_guard(request, fleet, decision, guard_denial.last_word(answer.code, request, walk)),
        )

    def _store_refusal(self, view: View, decision: Decision, code: str, summary: str) -> None:
        decisions.keep(self._ctx.database, replace(self._row(view, decision), code=code, summary=summary))

    def _row(self, view: View, decision: Decision, node_id: int | None = None, *, waived: bool = False) -> DecisionRow:
        walk = self._tries[-WALK_STORED_MAX:]
        if waived:
            walk = [*walk, dict(waiver.MARK)]
        return DecisionRow(
            id=self._decision_id,
            instance_uuid=self._placing.instance_uuid,
            namespace=self._placing.namespace,
            reason=str(self._placing.request.reason),
            outcome="refused" if node_id is None else "placed",
            code="",
            node_id=node_id,
            seed=decision.seed,
            base_id=view.base_id,
            changes=view.changes,
            neighbours=view.neighbours,
            record=encode_decision(decision),
            request=self._document,
            walk=walk,
            summary=decision.summary,
            version=self._ctx.version,
        )
