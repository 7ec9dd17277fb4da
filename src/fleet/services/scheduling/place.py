"""Placing one instance: decide on a view, then try the ranked nodes until the ledger admits it on one.

| the answer for a node                   | what follows                                                    |
|-----------------------------------------|-----------------------------------------------------------------|
| admitted, or placed already             | `Placed`                                                        |
| it is full or locked, or a rule broke   | the next node; after the last, a new decision on a fresh view   |
| the claim or the cluster is full        | a `Refusal`, because no other node can help                     |
| the range of its network is full        | the nodes with another first network, or else a `Refusal`       |
| the record of its network has changed   | a new decision                                                  |
| a veto                                  | the next node; later decisions leave this one out               |
| a row that the plan needs has changed   | `Outdated`                                                      |

`placement/walk.py` has the order of the tries and their limits.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import partial
from typing import Any, Self

from fleet.ledger.plan import Outdated
from fleet.ledger.records import events
from fleet.ledger.records.history import decisions
from fleet.model.capacity.admission import AdmissionOutcome, Admitted, AlreadyPlaced
from fleet.model.errors import DatabaseUnavailable, NetworksChanged, RangeFull
from fleet.model.scheduling.decision import Decision
from fleet.model.scheduling.neighbour_rules import warnings_of
from fleet.placement.explain.audit import NO_COUNTERS
from fleet.placement.fleet_columns import FleetColumns, NodeIndex
from fleet.placement.query import on_other_networks
from fleet.placement.stage import shuffle_window
from fleet.placement.walk import TRIES_MIN, Refresh, Walk
from fleet.services.base.context import Context
from fleet.services.base.cpu_budget import Remedies
from fleet.services.scheduling import over_claim, walk_events
from fleet.services.scheduling.admit import Planner, admit
from fleet.services.scheduling.advice import remedies_for
from fleet.services.scheduling.attempt import Attempt, Veto
from fleet.services.scheduling.decided import Applicant, Decided, Notes, decide

NETWORK_CHANGES_MAX = 3
COUNTER_STAGES = ("sufficient_idle_cpu", "sufficient_idle_memory", "sufficient_free_disk", "instance_slots", "gpu")


@dataclass(frozen=True, slots=True, kw_only=True)
class Placed:
    node_id: int
    node: str
    decision_id: str
    is_new: bool  # false if the charge already existed
    warnings: tuple[str, ...]
    nodes: NodeIndex = field(compare=False, repr=False)  # all that the decision saw

    @classmethod
    def of(cls, decided: Decided, attempt: Attempt) -> Self:
        outcome = attempt.outcome
        assert isinstance(outcome, Admitted | AlreadyPlaced)
        nodes = decided.frame.nodes
        warnings: tuple[str, ...] = ()
        if isinstance(outcome, Admitted):
            warnings = (*warnings_of(outcome.breaks), *attempt.warnings, *over_claim.warnings(outcome.over_claim))
        return cls(
            node_id=outcome.node_id,
            node=nodes.name_of(outcome.node_id) or "",
            decision_id=decided.applicant.decision_id,
            is_new=isinstance(outcome, Admitted),
            warnings=warnings,
            nodes=nodes,
        )


@dataclass(frozen=True, slots=True)
class Refusal:
    code: str
    detail: str
    _: KW_ONLY
    decision_id: str | None = None
    stage: str = ""
    transient: bool = False
    counts: Mapping[str, Mapping[str, int]] = field(default_factory=dict)
    short_resources: tuple[str, ...] = ()
    extra: Mapping[str, Any] = field(default_factory=dict)
    remedies: Callable[[], Remedies] | None = field(default=None, compare=False, repr=False)
    frame: FleetColumns | None = field(default=None, compare=False, repr=False)  # the fleet that `place` found full
    decision: Decision | None = field(default=None, compare=False, repr=False)  # None: a guard or a veto has refused
    afterword: str | None = None  # a part of `detail` that the decision does not have; it names no node

    @classmethod
    def of(cls, decision: Decision) -> Self:
        return cls(
            code=decision.code or "out_of_capacity",
            detail=decision.summary,
            stage=decision.stage or "",
            transient=decision.transient,
            counts=decision.counts,
            short_resources=decision.short_resources,
            decision=decision,
        )


@dataclass(slots=True)
class _History:
    """All that a placement keeps from one decision to the next."""

    began: float
    notes: list[Mapping[str, Any]] = field(default_factory=list)
    vetoes: dict[str, Veto] = field(default_factory=dict)  # by node
    network_changes: int = 0
    last_vetoed: Decided | None = None  # the decision that offered the last of these nodes


def place(ctx: Context, applicant: Applicant, make_plan: Planner) -> Placed | Refusal | Outdated:
    """Apply the plan for one candidate after another."""
    history = _History(began=ctx.elapsed())
    decided = _read_and_decide(ctx, applicant, fresh_since=None)
    if decided.refused:  # a refusal counts only on a view that was read after the request arrived
        if "network_access" in decided.decision.counts:
            ctx.configuration.follow_networks()
        decided = _read_and_decide(ctx, applicant, fresh_since=history.began)
    ctx.fault("place_after_decide")
    while not decided.refused:  # only a new veto or a changed network causes another round
        result = _walk(ctx, decided, make_plan, history)
        if not isinstance(result, Decided):
            return result
        decided = result
    return _refuse_by_decision(ctx, decided, history)


def _read_and_decide(
    ctx: Context, applicant: Applicant, *, fresh_since: float | None, avoided: Collection[str] = ()
) -> Decided:
    began = ctx.elapsed()
    try:
        view = ctx.views.view(fresh_since=fresh_since, needs=applicant.request.needs).with_open(ctx.last_resorts)
        view = ctx.neighbours.around(view, applicant.request, fresh_since=fresh_since)
        return decide(ctx, applicant, view, avoided=avoided, began=began)
    except DatabaseUnavailable as error:
        log_read_failure(applicant.instance_uuid, error)
        raise


def log_read_failure(instance_uuid: str, error: DatabaseUnavailable) -> None:
    effect = f"nothing was decided: {error.public_message}"
    payload = {"degraded_stages": COUNTER_STAGES, "effect": effect, "candidates": None}
    events.log_only("instance", instance_uuid, NO_COUNTERS, payload, "error")


def _walk(
    ctx: Context, decided: Decided, make_plan: Planner, history: _History
) -> Placed | Refusal | Outdated | Decided:
    """Try the nodes of a decision. Return a later decision if that one refuses, or has nodes without a veto."""
    if decided.choice.best is None:
        detail = "every node that fits was tried for this instance already"
        return Refusal("out_of_capacity", detail, transient=True, counts=decided.decision.counts)
    decide_again = partial(_read_and_decide, ctx, decided.applicant, avoided=history.vetoes)
    is_fork = decided.trace.query.is_fork
    vetoes_before = len(history.vetoes)
    # The deadline bounds lock contention, so it starts now. SQLite has no row locks; it waits for the file's lock.
    deadline = float("inf") if ctx.database.is_sqlite else ctx.elapsed() + ctx.walk_seconds
    tries = 0
    walk = Walk(
        late=lambda: tries >= TRIES_MIN and ctx.elapsed() >= deadline,
        draw=lambda count, *_event: [ctx.uniform(0, 1) for _ in range(count)],
        only_here=is_fork,
        window=shuffle_window(decided.decision.strategy),
    )
    walk.rank(decided.choice.nodes, decided.choice.over_demand, decided.choice.pressed)
    history.notes += decided.notes
    for step in walk.steps():
        if isinstance(step, Refresh):
            ctx.sleep(ctx.uniform(0, step.pause_seconds))
            decided = decide_again(fresh_since=ctx.elapsed())
            if decided.refused:
                return decided
            walk.rank(decided.choice.nodes, decided.choice.over_demand, decided.choice.pressed)
            history.notes += decided.notes
            continue
        candidate = decided.candidate(step, history.notes)
        try:
            (attempt,) = admit(ctx, decided.view, [(candidate, make_plan)], history.began)
        except RangeFull as full:
            return _after_full_range(ctx, decided, make_plan, step.index, full)
        except NetworksChanged:
            history.network_changes += 1
            if history.network_changes > NETWORK_CHANGES_MAX:
                raise
            return decide_again(fresh_since=ctx.elapsed())
        tries += 1
        deadline += attempt.planning_seconds
        match attempt.outcome:
            case Admitted() | AlreadyPlaced():
                return Placed.of(decided, attempt)
            case Outdated() as outdated:
                return outdated
            case Veto(is_final=True) as veto:
                return _refuse_by_veto(ctx, decided, history.notes, veto)
            case Veto() as veto:
                history.vetoes[candidate.node] = veto
                history.last_vetoed = decided
                history.notes.append(walk_events.note_of_veto(candidate.node))
                if is_fork:
                    return _refuse_by_veto(ctx, decided, history.notes, veto)
            case outcome:
                assert isinstance(outcome, AdmissionOutcome), "the plan charges a node"
                history.notes.append(walk_events.note_of_try(candidate.node, outcome, waived=step.waived))
                walk.tried(step.index, outcome)
    # One more decision tells a full fleet or unsatisfiable rules from mere lock contention.
    if walk.ended_by is None or is_fork:
        decided = decide_again(fresh_since=ctx.elapsed())
    if decided.refused or (walk.ended_by is None and len(history.vetoes) > vetoes_before):
        return decided
    return _refuse_by_guard(ctx, decided, history.notes, walk)


def _after_full_range(
    ctx: Context, decided: Decided, make_plan: Planner, at: int, full: RangeFull
) -> Placed | Refusal | Outdated:
    """Each level of this recursion rules out one more network."""
    elsewhere = on_other_networks(decided.applicant.request, decided.frame, at)
    if elsewhere is not None:
        result = place(ctx, replace(decided.applicant, request=elsewhere, keeps_refusal=False), make_plan)
        if not isinstance(result, Refusal):
            return result
    return Refusal(full.code, full.detail, stage="addresses", transient=True, extra=full.extra)


def _refuse_by_decision(ctx: Context, decided: Decided, history: _History) -> Refusal:
    if history.last_vetoed is not None:
        veto = next(iter(history.vetoes.values()))
        if decided.decision.stage != veto.stage:  # those nodes had room, and no other has
            return _refuse_by_veto(ctx, history.last_vetoed, history.notes, veto)
    return _stored(ctx, decided, history.notes, Refusal.of(decided.decision))


def _refuse_by_veto(ctx: Context, decided: Decided, notes: Notes, veto: Veto) -> Refusal:
    refusal = _stored(ctx, decided, notes, Refusal(veto.code, veto.detail, stage=veto.stage, transient=True))
    return replace(refusal, remedies=None) if veto.is_final else refusal  # their proofs would be late too


def _refuse_by_guard(ctx: Context, decided: Decided, notes: Notes, walk: Walk) -> Refusal:
    denial = walk_events.denial_of(walk, lambda node_id: decided.frame.nodes.name_of(node_id) or str(node_id))
    refusal = Refusal(
        code=denial.code,
        detail=denial.detail,
        stage="capacity_guard",
        transient=True,
        extra=denial.extra,
    )
    return _stored(ctx, decided, notes, refusal)


def _stored(ctx: Context, decided: Decided, notes: Notes, refusal: Refusal) -> Refusal:
    """Store the decision behind a refusal, and return the refusal with what the decision adds to it."""
    applicant = decided.applicant
    if applicant.keeps_refusal:
        decisions.keep(ctx.database, decided.row(refusal.detail, notes, code=refusal.code))
    frame = decided.view.cluster.frame
    note = walk_events.final_note(refusal.code, notes)
    remedies = partial(remedies_for, ctx, applicant.request, frame, decided.decision.seed, note)
    counts = decided.decision.counts
    return replace(refusal, decision_id=applicant.decision_id, counts=counts, frame=frame, remedies=remedies)
