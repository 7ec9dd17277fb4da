"""Describes a walk over the ranked nodes: as stored notes (the last fifty tries), as events, and as a refusal."""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

from fleet.model.capacity.admission import AdmissionOutcome, Admitted, AlreadyPlaced, Busy, Refused, RuleBroken, Stage
from fleet.model.capacity.resources import DimensionFigure, amount_text
from fleet.model.scheduling.walk_outcome import WalkOutcome
from fleet.model.storage.storage_pools import pool_of
from fleet.placement.explain.audit import AuditEvent
from fleet.placement.explain.explanation import counted
from fleet.placement.walk import Walk

REFUSED: Final = "schedule candidate refused by capacity guard"
DENIED: Final = "instance placement denied"
LOCKED: Final = "schedule candidate skipped, its ledger row was locked"
RULE_BROKEN: Final = "schedule candidate skipped, a placement rule was broken meanwhile"
FAILED: Final = "schedule failed, "
WAIVER_NOTE: Final[Mapping[str, Any]] = {"demand_waived": True}
WAIVED: Final = "no candidate admitted and some refused on demand alone, waiving demand guard"
NODES_NAMED_MAX: Final = 3
_CODES: Final = {Stage.QUOTA: "quota_exceeded", Stage.CLAIM: "claim_exceeded"}
PAYERS = {
    Stage.QUOTA: "the namespace's quota",
    Stage.CLAIM: "the namespace's claim",
    Stage.CLUSTER: "the cluster's unclaimed side",
}
OUTCOMES: Final = {
    Admitted: WalkOutcome.ADMITTED,
    AlreadyPlaced: WalkOutcome.ALREADY_PLACED,
    Refused: WalkOutcome.REFUSED,
    Busy: WalkOutcome.BUSY,
    RuleBroken: WalkOutcome.RULE_BROKEN,
}


def render(walk: Sequence[Mapping[str, Any]], over_target: Mapping[str, Any]) -> Iterator[AuditEvent]:
    waived = False
    for place, note in enumerate(walk):
        if note.get("demand_waived") and not waived:
            yield AuditEvent(WAIVED, waiver_payload(walk[:place], over_target), "warning")
        waived = bool(note.get("demand_waived"))
        match note.get("outcome"):
            case WalkOutcome.OVER_TARGET:
                payload = {"reason": note["reason"], "candidates_total": note["nodes"], "first": note["first"]}
                yield AuditEvent("schedule candidates over the load target left for last", payload)
            case WalkOutcome.FAILING:
                payload = {"candidates_total": note["nodes"], "first": note["first"]}
                yield AuditEvent("schedule candidates on which creates failed left for last", payload)
            case WalkOutcome.PRESSED:
                payload = {"candidates_total": note["nodes"], "first": note["first"]}
                yield AuditEvent("schedule candidates under pressure left for last", payload)
            case WalkOutcome.BUSY:
                yield AuditEvent(LOCKED, {"node": note["node"], "enforce_demand": not waived})
            case WalkOutcome.RULE_BROKEN:
                yield AuditEvent(RULE_BROKEN, {"node": note["node"], "rule": note.get("rule")})
            case WalkOutcome.REFUSED:
                keys = ("node", "failing_stage", "dimensions", "ineligible")
                payload = {key: note[key] for key in keys if key in note}
                yield AuditEvent(DENIED, {**payload, "enforce": True})
                yield AuditEvent(REFUSED, {**payload, "enforce_demand": not waived})


def ending_message(code: str, stage: str | None) -> str:
    """Return the message of a refusal's last event."""
    if code == "placement_busy":
        return FAILED + "no candidate admitted in time"
    if stage == "capacity_guard":
        return FAILED + "every candidate refused by capacity guard"
    if code in {"affinity_unsatisfiable", "affinity_unsatisfied", "node_not_found"}:
        return FAILED + code.replace("_", " ")
    return FAILED + ("insufficient resources" if code == "out_of_capacity" else "no eligible node")


def is_waived(walk: Sequence[Mapping[str, Any]]) -> bool:
    """Return whether the final try was waived. An earlier waived try that found its node locked does not count."""
    return bool(walk) and walk[-1] == WAIVER_NOTE


def denials(walk: Sequence[Mapping[str, Any]]) -> dict[str, dict[str, Any]]:
    """Return the last refusal of each node."""
    return {
        note["node"]: {
            "failing_stage": note["failing_stage"],
            "dimensions": note["dimensions"],
            "demand_only": "ineligible" not in note
            and [figure["dimension"] for figure in note["dimensions"]] == ["demand"],
        }
        for note in walk
        if note.get("outcome") == WalkOutcome.REFUSED
    }


def waiver_payload(walk: Sequence[Mapping[str, Any]], over_target: Mapping[str, Any] | None = None) -> dict[str, Any]:
    """Return the waiver's payload. The walk names only the first skipped node; a replay supplies `over_target`."""
    refused = {**(over_target or {}), **denials(walk)}
    skipped = [note for note in walk if note.get("outcome") == WalkOutcome.OVER_TARGET]
    candidates = list(dict.fromkeys([*refused, *(note["first"] for note in skipped)]))
    return {"candidates": candidates, "denials": refused, "over_target_total": skipped[-1]["nodes"] if skipped else 0}


class GuardDenial(NamedTuple):
    code: str
    detail: str
    extra: Mapping[str, Any]


def denial_of(walk: Walk, name_of_id: Callable[[int], str]) -> GuardDenial:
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
    if walk.fleet_is_full:
        named = [_no_room(name_of_id(refused.node_id), refused) for refused in islice(refusals, NODES_NAMED_MAX)]
        detail = "; ".join(named)
        if len(refusals) > len(named):
            detail += f"; nor is there room on {counted(len(refusals) - len(named), 'more node')}"
        return GuardDenial("out_of_capacity", detail, extra)
    detail = (
        f"{len(walk.busy)} candidates were locked by other placements, {len(walk.broken)} no longer satisfied a rule, "
        f"{walk.ineligible} became ineligible and {len(refusals)} refused: "
        "there may still be capacity; try again in a second"
    )
    return GuardDenial("placement_busy", detail, extra)


def _no_room(node: str, refused: Refused) -> str:
    full = [
        f"{figure.used} of {amount_text(int(figure.limit), figure.dimension)} in use, {figure.requested} more needed"
        for figure in refused.figures
        if figure.exceeded and figure.limit is not None and figure.dimension != "demand"
    ]
    return f"node {node} has no room: {' and '.join(full) or 'another request took it'}"


def no_capacity(stage: Stage, figures: Sequence[DimensionFigure], node: str = "") -> GuardDenial:
    over = [figure for figure in figures if figure.exceeded]
    text = "; ".join(
        f"{figure.dimension} (limit {figure.limit}, used {figure.used}, requested {figure.requested})"
        for figure in over
    )
    subject = "the cluster without its failure reserve" if stage is Stage.RESERVE else PAYERS.get(stage, f"node {node}")
    detail = f"{subject} has no room: {text or 'another request took it; try again'}"
    for figure in over:
        if stage is Stage.CLAIM and figure.limit == 0 and pool_of(figure.dimension):
            command = f"`fleet claim update` with --resource {figure.dimension}=GIB"
            detail += f"; a root disk there needs a limit that covers all disks in the pool; the admin runs {command}"
        if stage is Stage.QUOTA and figure.dimension == "instances":
            detail += "; a failed create counts too while it holds an address (`fleet instance list --state error`)"
    extra = {"failing_stage": str(stage), "dimensions": [figure.as_dict() for figure in figures]}
    return GuardDenial(_CODES.get(stage, "out_of_capacity"), detail, extra)


def note_of_try(node: str, outcome: AdmissionOutcome, *, waived: bool) -> dict[str, Any]:
    note: dict[str, Any] = {"node": node, "outcome": OUTCOMES[type(outcome)]}
    if waived:
        note["demand_waived"] = True
    if isinstance(outcome, Refused):
        note |= note_of(outcome)
    elif isinstance(outcome, RuleBroken):
        note["rule"] = outcome.rule
    return note


def note_of_passing(why: WalkOutcome, count: int, first: str) -> dict[str, Any]:
    """Return the note for nodes that fit, but are left out or left for last."""
    reason = {"reason": "over_demand_target"} if why is WalkOutcome.OVER_TARGET else {}
    return {"outcome": why, **reason, "nodes": count, "first": first}


def note_of_veto(node: str) -> dict[str, Any]:
    """Return the note for a node that was not tried, because the growth would strand an instance."""
    return {"node": node, "outcome": WalkOutcome.REFUSED, "failing_stage": str(Stage.RESERVE), "dimensions": []}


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
    if refused.ineligible:
        note["ineligible"] = refused.ineligible
    return note


def final_note(code: str, walk: Sequence[Mapping[str, Any]]) -> Mapping[str, Any]:
    """Return the note of the refusal that ended a walk; empty if contention ended it."""
    refusals = [note for note in walk if note.get("outcome") == WalkOutcome.REFUSED]
    return refusals[-1] if refusals and code != "placement_busy" else {}
