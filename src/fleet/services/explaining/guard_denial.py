"""Describes refusals by the capacity guard: for the response, and as notes of the stored walk."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from fleet.model.admission import Refused, Stage
from fleet.model.request import PlacementRequest
from fleet.model.resources import DimensionFigure
from fleet.placement.walk import DEADLINE_SECONDS, CandidateIterator

PAYERS = {Stage.CLAIM: "the namespace's claim", Stage.CLUSTER: "the cluster's unclaimed side"}


class GuardDenial(NamedTuple):
    code: str
    detail: str
    extra: Mapping[str, Any]


def said(walk: CandidateIterator, name_of_id: Callable[[int], str]) -> GuardDenial:
    """Describe a walk in which no node admitted the request."""
    if (last := walk.ended_by) is not None:
        node = name_of_id(last.node_id)
        if not last.ineligible:
            return no_capacity(last.failing_stage, last.figures, node)
        facts = {"state": last.state, "scheduling": last.scheduling, "sample age": last.sample_age_seconds}
        known = ", ".join(f"{name} {value}" for name, value in facts.items() if value not in ("", None))
        detail = f"node {node} is not eligible, and no other will do: {last.ineligible} ({known or 'no details'})"
        return GuardDenial("pin_ineligible", detail, {"node": node, "ineligible": last.ineligible})
    refusals = walk.refused.values()
    exceeded: Counter[str] = Counter()
    for refused in refusals:
        exceeded.update([figure.dimension for figure in refused.figures if figure.exceeded] or ["taken meanwhile"])
    stage = min((refused.failing_stage for refused in refusals), key=list(Stage).index, default=Stage.NODE)
    extra = {"failing_stage": str(stage), "refused": len(refusals), "busy": len(walk.busy), "dimensions": exceeded}
    if walk.proven:
        counts = ", ".join(f"{count} {name}" for name, count in exceeded.items())
        detail = f"all {len(refusals)} candidates refused at the capacity guard: {counts}"
        return GuardDenial("out_of_capacity", detail, extra)
    detail = (
        f"{len(walk.busy)} candidates were locked by other placements, {len(walk.broken)} no longer satisfied a rule, "
        f"{walk.ineligible} became ineligible and {len(refusals)} refused within {DEADLINE_SECONDS} s: "
        "there may still be capacity; try again in a second"
    )
    return GuardDenial("placement_busy", detail, extra)


def no_capacity(stage: Stage, figures: Sequence[DimensionFigure], node: str = "") -> GuardDenial:
    over = [one for one in figures if one.exceeded]
    text = "; ".join(f"{one.dimension} (limit {one.limit}, used {one.used}, requested {one.requested})" for one in over)
    detail = f"{PAYERS.get(stage, f'node {node}')} has no room: {text or 'another request took it; try again'}"
    extra = {"failing_stage": str(stage), "dimensions": [figure.as_dict() for figure in figures]}
    return GuardDenial("claim_exceeded" if stage is Stage.CLAIM else "out_of_capacity", detail, extra)


def note_of(refused: Refused) -> dict[str, Any]:
    """Return the stored form of a refusal: the exceeded dimensions of a node, or all dimensions of a payer."""
    figures = [figure.as_dict() for figure in refused.figures if figure.exceeded or refused.failing_stage in PAYERS]
    note: dict[str, Any] = {"failing_stage": str(refused.failing_stage), "dimensions": figures}
    if refused.unclaimed:
        note["unclaimed"] = [figure.as_dict() for figure in refused.unclaimed]
    if refused.idle:
        # The tenant can read this note, so reveal no more of other namespaces' unused claims than the shortfall.
        lacking = {figure.dimension: int(figure.shortfall) for figure in refused.figures if figure.exceeded}
        note["idle"] = {name: min(short, refused.idle.get(name, 0)) for name, short in lacking.items()}
    return note | ({"ineligible": refused.ineligible} if refused.ineligible else {})


def last_word(code: str, _request: PlacementRequest, walk: Sequence[Mapping[str, Any]]) -> Mapping[str, Any]:
    """Return the note of the refusal that ended a walk; empty if contention ended it."""
    refusals = [note for note in walk if note.get("outcome") == "refused"]
    return refusals[-1] if refusals and code != "placement_busy" else {}
