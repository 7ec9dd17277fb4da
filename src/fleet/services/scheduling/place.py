"""Placing an instance: decide on a snapshot, then try the ranked nodes until the ledger admits it on one."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import KW_ONLY, dataclass, field, replace
from decimal import Decimal
from functools import partial
from typing import Any, Self

from fleet.ledger.apply import apply
from fleet.ledger.plan import AddCharge, Arrival, Guards, Outdated, Plan
from fleet.ledger.records import decisions, events
from fleet.ledger.records.decisions import DecisionRow
from fleet.model import capacity
from fleet.model.admission import AdmissionOutcome, Admitted, AlreadyPlaced
from fleet.model.decision import Decision
from fleet.model.errors import DatabaseUnavailable
from fleet.model.neighbour_rules import warnings_of
from fleet.model.request import PlacementRequest, Reason
from fleet.model.resources import Amounts
from fleet.model.walk_outcome import WalkOutcome
from fleet.placement.choice import choose
from fleet.placement.columns import Indexes
from fleet.placement.explain.audit import NO_COUNTERS
from fleet.placement.explain.counterfactuals import of_refusal
from fleet.placement.fleet_columns import NodeAttributes
from fleet.placement.pipeline import decide_on
from fleet.placement.query import MOVES
from fleet.placement.rules import Constraints
from fleet.placement.stage import shuffle_window
from fleet.placement.stages import failure_reserve, neighbour_rules
from fleet.placement.storage.record import encode_decision, encode_mix
from fleet.placement.trace import DecisionTrace
from fleet.placement.walk import DEADLINE_SECONDS, CandidateIterator, Refresh, Try
from fleet.services.base.context import Context
from fleet.services.base.cpu_budget import Remedies
from fleet.services.base.snapshots import View
from fleet.services.scheduling import survival_proof, walk_events
from fleet.services.scheduling.survival_proof import Growing, Unproven

WALK_STORED_MAX = 50
COUNTER_STAGES = ("sufficient_idle_cpu", "sufficient_idle_memory", "sufficient_free_disk", "instance_slots", "gpu")


@dataclass(frozen=True, slots=True)
class Candidate:
    """The node to try next, with the parts from which the caller builds its plan."""

    node_id: int
    node: str
    attributes: NodeAttributes
    charge: AddCharge
    guards: Guards
    decision: DecisionRow


Planner = Callable[[Candidate], Plan]


@dataclass(frozen=True, slots=True)
class Placed:
    node_id: int
    node: str
    decision_id: str
    is_new: bool = True  # false if the charge already existed
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Refusal:
    code: str
    detail: str
    _: KW_ONLY
    decision_id: str | None = None
    stage: str = ""
    transient: bool = False
    counts: Mapping[str, Mapping[str, int]] = field(default_factory=dict)
    extra: Mapping[str, Any] = field(default_factory=dict)
    remedies: Callable[[], Remedies] | None = field(default=None, compare=False, repr=False)

    @classmethod
    def of(cls, decision: Decision) -> Self:
        return cls(
            code=decision.code or "out_of_capacity",
            detail=decision.summary,
            stage=decision.stage or "",
            transient=decision.transient,
            counts=decision.counts,
        )


def log_read_failure(instance_uuid: str, error: DatabaseUnavailable) -> None:
    effect = f"nothing was decided: {error.public_message}"
    payload = {"degraded_stages": COUNTER_STAGES, "effect": effect, "candidates": None}
    events.log_only("instance", instance_uuid, NO_COUNTERS, payload, "error")


def log_write_failure(instance_uuid: str, node: str | None, error: DatabaseUnavailable) -> None:
    payload = {"node": node, "error": error.public_message}
    events.log_only("instance", instance_uuid, "instance placement write failed", payload, "error")


@dataclass
class Placer:
    """One placement, with its current view and decision."""

    ctx: Context
    request: PlacementRequest
    instance_uuid: str
    excluded: Collection[int] = ()  # ids of nodes that must not be chosen
    charged: Amounts | None = None  # overrides the request, because an existing instance keeps its original overhead
    keeps_refusal: bool = True  # false for automatic retries, which would flood the ledger with decisions

    def __post_init__(self) -> None:
        self._config = self.ctx.configuration()
        self._decision_id = self.ctx.new_uuid()
        self._notes: list[dict[str, Any]] = []
        self._warnings: tuple[str, ...] = ()  # of the latest proof
        self._stranding: dict[str, Unproven] = {}  # the nodes on which it would strand an instance
        self._stored_request = self.request.model_dump(mode="json", exclude_defaults=True)
        # Metadata can be large, and placement reads only its affinity.
        metadata = self._stored_request.pop("metadata", {})
        if (affinity := metadata.get("affinity")) is not None:
            self._stored_request["metadata"] = {"affinity": affinity}

    @property
    def view(self) -> View:
        """The view of the latest decision."""
        return self._view

    def first_candidate(self, view: View) -> Candidate | None:
        """Return the candidate that `place` would try first on this view."""
        charge = self.first_charge(view)
        return None if charge is None else self.candidate_with(charge)

    def first_charge(self, view: View) -> AddCharge | None:
        """Decide on this view, and return the charge on the node that `place` would try first."""
        if not self._decide_on(view, self.ctx.elapsed()):
            return None
        nodes, over_demand = self._ranking()
        self._first_try = Try(int(nodes[0])) if len(nodes) else Try(int(over_demand[0]), waived=True)
        return self._charge(self._first_try)

    def candidate_with(self, first_charge: AddCharge) -> Candidate:
        return self._candidate(self._first_try, first_charge)

    def growing(self, candidate: Candidate) -> Growing:
        """Return the instance as it would be on the candidate."""
        at = self._trace.frame.nodes.index[candidate.node]
        return Growing.of(self._decision, at, self.instance_uuid, self._stored_request, candidate.charge.amounts)

    def place(self, make_plan: Planner) -> Placed | Refusal | Outdated:
        """Apply the plan for one candidate after another. Outdated means that a row it needs has changed."""
        ctx = self.ctx
        self._started = ctx.elapsed()
        fits = self._decide(fresh_since=None)
        if not fits:  # a refusal counts only on a view that was read after the request arrived
            fits = self._decide(fresh_since=self._started)
        ctx.fault("place_after_decide")
        result: Placed | Refusal | Outdated | None = None if fits else self._refuse()
        while result is None:  # each round rules out at least one more node
            result = self._walk(make_plan)
        return result

    @property
    def _trace(self) -> DecisionTrace:
        trace = self._decision.evidence
        assert isinstance(trace, DecisionTrace)
        return trace

    def _walk(self, make_plan: Planner) -> Placed | Refusal | Outdated | None:
        """None: its nodes would strand an instance, and the latest decision has others."""
        ctx = self.ctx
        is_fork = self.request.reason is Reason.FORK
        stranding_before = len(self._stranding)
        # The deadline bounds lock contention, so it starts now. SQLite has no row locks; it waits for the file's lock.
        self._deadline = float("inf") if ctx.database.is_sqlite else ctx.elapsed() + DEADLINE_SECONDS
        nodes, over_demand = self._ranking()
        if len(nodes) == 0 and len(over_demand) == 0:
            detail = "every node that fits was tried for this instance already"
            return Refusal("out_of_capacity", detail, transient=True, counts=self._decision.counts)
        walk = CandidateIterator(
            late=lambda: ctx.elapsed() >= self._deadline,
            draw=self._draw,
            only_here=is_fork,
            window=shuffle_window(self._decision.strategy),
        )
        walk.rank(nodes, over_demand)
        for step in walk.steps():
            if isinstance(step, Refresh):
                ctx.sleep(ctx.uniform(0, step.pause_seconds))
                if not self._decide(fresh_since=ctx.elapsed()):
                    return self._refuse()
                walk.rank(*self._ranking())
                continue
            outcome = self._try(step, make_plan)
            if isinstance(outcome, Outdated):
                return outcome
            if isinstance(outcome, Unproven):
                if outcome is Unproven.LATE or is_fork:
                    return self._refuse_unproven(outcome)
                continue
            if isinstance(outcome, Admitted | AlreadyPlaced):
                name = self._view.snapshot.frame.nodes.name_of(outcome.node_id) or ""
                return Placed(
                    node_id=outcome.node_id,
                    node=name,
                    decision_id=self._decision_id,
                    is_new=isinstance(outcome, Admitted),
                    warnings=(*warnings_of(outcome.breaks), *self._warnings) if isinstance(outcome, Admitted) else (),
                )
            walk.tried(step.index, outcome)
        # One more decision tells a full fleet or unsatisfiable rules from mere lock contention.
        if (walk.ended_by is None or is_fork) and not self._decide(fresh_since=ctx.elapsed()):
            return self._refuse()
        if walk.ended_by is None and len(self._stranding) > stranding_before:
            return None
        return self._refuse_by_guard(walk)

    def _draw(self, count: int, *_event: object) -> list[float]:
        return [self.ctx.uniform(0, 1) for _ in range(count)]

    def _decide(self, *, fresh_since: float | None) -> bool:
        """Read a view and decide on it. Return whether any node fits."""
        started = self.ctx.elapsed()
        try:
            view = self.ctx.snapshots.view(fresh_since=fresh_since, gpus=self.request.gpus > 0)
            view = self.ctx.neighbours.around(view, self.request, fresh_since=fresh_since)
            return self._decide_on(view, started)
        except DatabaseUnavailable as error:
            log_read_failure(self.instance_uuid, error)
            raise

    def _decide_on(self, view: View, started: float) -> bool:
        self._view = view
        request = self.request
        if self._stranding:
            request = survival_proof.avoiding(request, view.snapshot.frame, self._stranding)
            self._stored_request = {**self._stored_request, "destinations": request.destinations}
        frame = self.ctx.snapshots.with_mix(view.snapshot.frame, [request.strategy])
        self._mix = frame.mix
        self._decision = decide_on(request, frame, self.ctx.seed())
        self._record = b""
        self.ctx.decided(self.ctx.elapsed() - started, self._decision.outcome)
        return not self._decision.refused

    def _ranking(self) -> tuple[Indexes, Indexes]:
        """Return the nodes to try in order, and separately those that are over their load target."""
        choice = choose(self._decision, failing=self.ctx.failing.last(), excluded=self.excluded)
        self._simulated = choice.passed_over.get(WalkOutcome.SIMULATED)
        for outcome, nodes in choice.passed_over.items():
            reason = {"reason": "over_demand_target"} if outcome is WalkOutcome.OVER_TARGET else {}
            first = self._view.snapshot.name(nodes[0])
            self._notes.append({"outcome": outcome, **reason, "nodes": len(nodes), "first": first})
        return choice.nodes, choice.over_demand

    def _charge(self, step: Try) -> AddCharge:
        request = self.request
        config = self._config
        trace = self._trace
        return AddCharge(
            instance_uuid=self.instance_uuid,
            namespace=request.namespace or "",
            node_id=trace.frame.nodes.node_ids[step.index],
            amounts=self.charged or request.amounts(config.instance_overhead_mb),
            demand=capacity.demand_at_admission(request.cpus, config.scheduler_demand_per_vcpu),
            gpus=request.gpu_request,
            sleepy=request.is_sleepy,
            arrival=None if step.index == trace.query.resize_home else self._arrival(),
        )

    def _candidate(self, step: Try, charge: AddCharge) -> Candidate:
        request = self.request
        config = self._config
        trace = self._trace
        node_index = trace.frame.nodes
        guards = Guards(
            sample_age_max_seconds=config.node_metrics_max_age_seconds,
            target_load=Decimal(0) if step.waived else config.scheduler_target_load,
            claim_hard=config.claim_enforcement == "hard",
            keep_reserve=config.survive == "node" and request.reason not in MOVES,
            admit_unsized=config.admit_unsized_nodes,
            rules=Constraints.of(request, self._decision.overridden),
            wait=step.wait,
        )
        summary = trace.placed_summary(self._decision, step.index, self._simulated)
        row = self._row(summary, node_id=charge.node_id, waived=step.waived)
        return Candidate(
            node_id=charge.node_id,
            node=node_index.names[step.index],
            attributes=node_index.attributes[step.index],
            charge=charge,
            guards=guards,
            decision=row,
        )

    def _arrival(self) -> Arrival | None:
        request = self.request
        if not request.tags:
            return None
        config = self._view.snapshot.config
        is_bound = neighbour_rules.applies(request, config) and neighbour_rules.NAME not in self._decision.overridden
        return Arrival(
            name=request.name,
            tags=tuple(request.tags.items()),
            with_rules=config.enforces_rules,
            may_break=not is_bound,
        )

    def _try(self, step: Try, make_plan: Planner) -> AdmissionOutcome | Outdated | Unproven:
        candidate = self._candidate(step, self._charge(step))
        try:
            plan = make_plan(candidate)
            if plan.guards and plan.guards.keep_reserve and failure_reserve.increase(self._trace.query) != Amounts():
                growing = self.growing(candidate)
                written = survival_proof.apply_with_proof(self.ctx, self._trace, growing, plan, self._started)
                self._deadline += written.planning_seconds
                self._warnings = written.warnings
                outcome = written.outcome
            else:
                (outcome,) = apply(self.ctx.database, [plan])
        except DatabaseUnavailable as error:
            log_write_failure(self.instance_uuid, candidate.node, error)
            raise
        if isinstance(outcome, Unproven):
            if outcome is not Unproven.LATE:
                self._stranding[candidate.node] = outcome
                self._notes.append(walk_events.note_of_stranding(candidate.node))
                self._last_stranding = (self._view, self._decision, self._stored_request)
            return outcome
        assert isinstance(outcome, AdmissionOutcome | Outdated), "the plan charges a node"
        if isinstance(outcome, Admitted) and not outcome.unguarded and isinstance(plan.charge, AddCharge):
            self.ctx.snapshots.admitted(self._view, self._view.after(plan.charge))
        if not isinstance(outcome, Outdated):
            self._notes.append(walk_events.note_of_try(candidate.node, outcome, waived=step.waived))
        return outcome

    def _refuse_unproven(self, cause: Unproven) -> Refusal:
        row = self._row(survival_proof.REFUSALS[cause], code=cause.code)
        if self.keeps_refusal:
            decisions.keep(self.ctx.database, row)
        return Refusal(
            code=cause.code,
            detail=row.summary,
            decision_id=row.id,
            stage="failure_reserve",
            transient=True,
            counts=self._decision.counts,
        )

    def _refuse(self) -> Refusal:
        if self._stranding and self._decision.stage != "failure_reserve":  # those nodes had room, and no other has
            self._view, self._decision, self._stored_request = self._last_stranding
            self._record = b""
            return self._refuse_unproven(next(iter(self._stranding.values())))
        decision = self._decision
        refusal = Refusal.of(decision)
        row = self._row(refusal.detail, code=refusal.code)
        if self.keeps_refusal:
            decisions.keep(self.ctx.database, row)
        remedies = partial(of_refusal, self.request, self._view.snapshot, decision, {})
        return replace(refusal, decision_id=row.id, remedies=remedies)

    def _refuse_by_guard(self, walk: CandidateIterator) -> Refusal:
        snapshot = self._view.snapshot
        request = self.request
        decision = self._decision
        denial = walk_events.denial_of(walk, lambda node_id: snapshot.frame.nodes.name_of(node_id) or str(node_id))
        row = self._row(denial.detail, code=denial.code)
        if self.keeps_refusal:
            decisions.keep(self.ctx.database, row)
        remedies = partial(of_refusal, request, snapshot, decision, walk_events.final_note(row.code, self._notes))
        return Refusal(
            code=row.code,
            detail=row.summary,
            decision_id=row.id,
            stage="capacity_guard",
            transient=True,
            counts=decision.counts,
            extra=denial.extra,
            remedies=remedies,
        )

    def _row(self, summary: str, *, code: str = "", node_id: int | None = None, waived: bool = False) -> DecisionRow:
        if not self._record:  # once per decision, not per try
            self._record = encode_decision(self._decision)
        walk = self._notes[-WALK_STORED_MAX:]
        if waived:
            walk.append(dict(walk_events.WAIVER_NOTE))
        return DecisionRow(
            id=self._decision_id,
            instance_uuid=self.instance_uuid,
            namespace=self.request.namespace or "",
            reason=str(self.request.reason),
            outcome="refused" if node_id is None else "placed",
            code=code,
            node_id=node_id,
            seed=self._decision.seed,
            base_id=self._view.base_id,
            changes=self._view.changes,
            neighbours=self._view.neighbours,
            mix=encode_mix(self._mix) if self._mix else b"",
            record=self._record,
            request=self._stored_request,
            walk=walk,
            summary=summary,
            version=self.ctx.version,
        )
