"""Turns the plan of a group into candidates, whose stored decisions replay like those of single creates.

The planner's frames cannot be stored, because they show a disk on every node of its storage. So each of its decisions
is made once more, on the stored view with the earlier members.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from fleet.ledger.plan import AddCharge
from fleet.ledger.records.history.decisions import DecisionRow
from fleet.placement.choice import choose
from fleet.placement.groups.planner import Member, has_neighbours, neighbour_record
from fleet.placement.instances import InstanceIndex
from fleet.placement.pipeline import decide_on
from fleet.placement.walk import Try
from fleet.services.base.context import Context
from fleet.services.base.view_cache import DecisionView
from fleet.services.scheduling.decided import Applicant, Candidate, Decided

REPLAY_BYTES_MAX: Final = 2 * 2**20  # of all members; their rows share a packet of the database


def candidates_of(
    ctx: Context, view: DecisionView, applicants: Sequence[Applicant], members: Sequence[Member]
) -> Iterator[Candidate]:
    """`view` is the one that the plan began with."""
    neighbours = list(view.cluster.frame.instances.values())
    is_among_neighbours = has_neighbours(applicants[0].request, view.cluster.frame)
    unseen: list[AddCharge] = []
    replay_bytes = 0
    ranking: Decided | None = None
    places: dict[int, int] = {}  # of the nodes in that ranking
    for number, (applicant, member) in enumerate(zip(applicants, members, strict=True)):
        is_shared = number > 0 and member.decision is members[number - 1].decision
        place = places.get(member.at) if is_shared else None
        if ranking is None or place is None:
            view = _with_charges(view, unseen)
            unseen = []
            if is_among_neighbours:
                view = view.among(InstanceIndex(neighbours))
            ranking = _decide(ctx, view, applicant, member)
            places = {at: place for place, at in enumerate(ranking.choice.nodes.tolist())}
            decided = ranking
        else:
            decided = replace(ranking.for_equal(applicant), choice=ranking.choice.after_taken(place))
        step = Try(member.at, waived=decided.first_try.waived, wait=True)
        candidate = decided.candidate(step, decided.notes)
        unseen.append(candidate.charge)
        if is_among_neighbours:
            neighbours.append(neighbour_record(applicant.request, applicant.instance_uuid, candidate.node))
        row = candidate.decision
        replay_bytes += len(row.changes) + len(row.neighbours) + len(row.mix)
        yield candidate if replay_bytes <= REPLAY_BYTES_MAX else replace(candidate, decision=_without_view(row))


def _with_charges(view: DecisionView, charges: Sequence[AddCharge]) -> DecisionView:
    if charges:
        view = view.after(*charges)
    for charge in charges:
        if charge.needs:
            view = view.after_needs(charge)
    return view


def _decide(ctx: Context, view: DecisionView, applicant: Applicant, member: Member) -> Decided:
    """If the member's node is not the first choice, the group needs it there, and the request names it."""
    began = ctx.elapsed()
    request = applicant.request
    frame = ctx.views.with_mix(view.cluster.frame, [request.strategy])
    decision = decide_on(request, frame, member.decision.seed)
    choice = choose(decision, failing=ctx.failing.last())
    if choice.best != member.at:
        request = request.model_copy(update={"destinations": [frame.nodes.names[member.at]]})
        decision = decide_on(request, frame, member.decision.seed)
        if decision.refused:  # affinity overrides load shedding only while another node is left
            request = member.request
            decision = member.decision
        choice = choose(decision, failing=ctx.failing.last())
    ctx.decided(ctx.elapsed() - began, decision.outcome)
    return Decided(
        applicant=applicant, request=request, view=view, decision=decision, choice=choice, version=ctx.version
    )


def _without_view(row: DecisionRow) -> DecisionRow:
    return replace(row, base_id=None, changes=b"", neighbours=b"", mix=b"")
