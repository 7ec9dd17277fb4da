"""One decision as a frozen value. The candidates, and the row that stores the decision, are computed from it."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import cached_property
from typing import Any

from fleet.ledger.plan import AddCharge, Arrival, Guards
from fleet.ledger.records.history.decisions import DecisionRow
from fleet.model.capacity import capacity
from fleet.model.capacity.resources import Amounts
from fleet.model.disks import DEFAULT_POOL
from fleet.model.request import PlacementRequest
from fleet.model.scheduling.decision import Decision
from fleet.model.scheduling.walk_outcome import WalkOutcome
from fleet.placement.choice import Choice, choose
from fleet.placement.fleet_columns import FleetColumns, NodeAttributes
from fleet.placement.formats.record import encode_decision, encode_mix
from fleet.placement.pipeline import decide_on
from fleet.placement.query import MOVES, avoiding
from fleet.placement.rules import Constraints
from fleet.placement.stages import neighbour_rules
from fleet.placement.trace import DecisionTrace
from fleet.placement.walk import Try
from fleet.services.base.context import Context
from fleet.services.base.view_cache import DecisionView
from fleet.services.scheduling import walk_events

WALK_STORED_MAX = 50

Notes = Sequence[Mapping[str, Any]]  # what a placement has tried and passed over so far


@dataclass(frozen=True, slots=True, kw_only=True)
class Applicant:
    """An instance that needs a node."""

    request: PlacementRequest
    instance_uuid: str
    decision_id: str  # it may be decided several times, but only one decision is stored
    excluded: Collection[int] = ()  # ids of nodes that must not be chosen
    charged: Amounts | None = None  # overrides the request, because an existing instance keeps its original overhead
    keeps_refusal: bool = True  # false for automatic retries, which would flood the ledger with decisions


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidate:
    """The node to try next, with the parts from which the caller builds its plan."""

    node_id: int
    node: str
    attributes: NodeAttributes
    charge: AddCharge
    guards: Guards
    decision: DecisionRow
    decided: "Decided"


@dataclass(frozen=True, eq=False, kw_only=True)
class Decided:
    """A decision with everything that it was made from."""

    applicant: Applicant
    request: PlacementRequest  # the applicant's, without the nodes that it avoids
    view: DecisionView
    decision: Decision
    choice: Choice
    version: str  # of this release
    encoded: bytes = b""  # the decision, if one with the same result was encoded already

    @property
    def refused(self) -> bool:
        return self.decision.refused

    @property
    def trace(self) -> DecisionTrace:
        trace = self.decision.evidence
        assert isinstance(trace, DecisionTrace)
        return trace

    @property
    def frame(self) -> FleetColumns:
        return self.trace.frame

    @property
    def notes(self) -> Notes:
        """The nodes that fit, but are left out or left for last."""
        passed_over = self.choice.passed_over.items()
        names = self.frame.nodes.names
        return [walk_events.note_of_passing(why, len(nodes), names[nodes[0]]) for why, nodes in passed_over]

    @property
    def first_try(self) -> Try:
        best = self.choice.best
        assert best is not None, "the decision offers a node"
        return Try(best, waived=len(self.choice.nodes) == 0)

    def for_equal(self, applicant: Applicant) -> "Decided":
        """Return the decision for a request that differs only in its name."""
        return replace(self, applicant=applicant, request=applicant.request, encoded=self.record)

    def first_candidate(self) -> Candidate:
        return self.candidate(self.first_try, self.notes)

    def candidate(self, step: Try, notes: Notes) -> Candidate:
        config = self.frame.config
        nodes = self.frame.nodes
        node_id = nodes.node_ids[step.index]
        request = self.applicant.request
        guards = Guards(
            sample_age_max_seconds=config.node_metrics_max_age_seconds,
            target_load=Decimal(0) if step.waived else config.scheduler_target_load,
            claim_hard=config.claim_enforcement == "hard",
            admit_unsized=config.admit_unsized_nodes,
            rules=Constraints.of(request, self.decision.overridden),
            wait=step.wait,
            root_pool=DEFAULT_POOL if request.reason in MOVES else request.pool,
        )
        simulated = self.choice.passed_over.get(WalkOutcome.SIMULATED)
        taken = len(self.choice.passed_over.get(WalkOutcome.TAKEN, ()))
        summary = self.trace.placed_summary(self.decision, step.index, simulated, taken)
        return Candidate(
            node_id=node_id,
            node=nodes.names[step.index],
            attributes=nodes.attributes[step.index],
            charge=self.charge(step.index),
            guards=guards,
            decision=self.row(summary, notes, node_id=node_id, waived=step.waived),
            decided=self,
        )

    def charge(self, at: int) -> AddCharge:
        applicant = self.applicant
        request = applicant.request
        config = self.frame.config
        return AddCharge(
            instance_uuid=applicant.instance_uuid,
            namespace=request.namespace or "",
            node_id=self.frame.nodes.node_ids[at],
            amounts=applicant.charged or self.trace.query.amounts,
            demand=capacity.demand_at_admission(request.amounts().cpus, config.scheduler_demand_per_vcpu),
            gpus=request.gpu_request,
            resources=request.resource_needs,
            sleepy=request.is_sleepy,
            arrival=self._arrival() if request.tags and at != self.trace.query.resize_home else None,
        )

    def row(
        self, summary: str, notes: Notes, *, code: str = "", node_id: int | None = None, waived: bool = False
    ) -> DecisionRow:
        """Return the row of a placement on `node_id`, or of a refusal with `code`."""
        applicant = self.applicant
        mix = self.frame.mix
        walk = list(notes[-WALK_STORED_MAX:])
        if waived:
            walk.append(dict(walk_events.WAIVER_NOTE))
        return DecisionRow(
            id=applicant.decision_id,
            instance_uuid=applicant.instance_uuid,
            namespace=applicant.request.namespace or "",
            reason=str(applicant.request.reason),
            outcome="refused" if node_id is None else "placed",
            code=code,
            node_id=node_id,
            seed=self.decision.seed,
            base_id=self.view.base_id,
            changes=self.view.changes,
            neighbours=self.view.neighbours,
            mix=encode_mix(mix) if mix else b"",
            record=self.record,
            request=self._stored_request,
            walk=walk,
            summary=summary,
            version=self.version,
        )

    @cached_property
    def record(self) -> bytes:
        return self.encoded or encode_decision(self.decision)

    @cached_property
    def _stored_request(self) -> Mapping[str, Any]:
        stored = self.request.model_dump(mode="json", exclude_defaults=True)
        # Metadata can be large, and placement reads only its affinity.
        affinity = stored.pop("metadata", {}).get("affinity")
        if affinity is not None:
            stored["metadata"] = {"affinity": affinity}
        return stored

    def _arrival(self) -> Arrival:
        request = self.applicant.request
        config = self.frame.config
        is_bound = neighbour_rules.applies(request, config) and neighbour_rules.NAME not in self.decision.overridden
        return Arrival(
            name=request.name,
            tags=tuple(request.tags.items()),
            with_rules=config.enforces_rules,
            may_break=not is_bound,
        )


def decide(
    ctx: Context, applicant: Applicant, view: DecisionView, *, avoided: Collection[str] = (), began: float | None = None
) -> Decided:
    """Decide without the `avoided` nodes. If the caller has read the view for this, `began` is when it began to."""
    if began is None:
        began = ctx.elapsed()
    frame = ctx.views.with_mix(view.cluster.frame, [applicant.request.strategy])
    request = avoiding(applicant.request, frame, avoided) if avoided else applicant.request
    decision = decide_on(request, frame, ctx.seed())
    ctx.decided(ctx.elapsed() - began, decision.outcome)
    choice = choose(decision, failing=ctx.failing.last(), excluded=applicant.excluded)
    return Decided(
        applicant=applicant, request=request, view=view, decision=decision, choice=choice, version=ctx.version
    )
