"""Renders the walk of a stored decision as events. The walk has a note for each of the last fifty tries."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from fleet.placement.explain.audit import AuditEvent
from fleet.services.explaining import waiver

REFUSED: Final = "schedule candidate refused by capacity guard"
DENIED: Final = "instance placement denied"
LOCKED: Final = "schedule candidate skipped, its ledger row was locked"
RULE_BROKEN: Final = "schedule candidate skipped, a placement rule was broken meanwhile"
FAILED: Final = "schedule failed, "


def walk_events(walk: Sequence[Mapping[str, Any]], over_target: Mapping[str, Any]) -> Iterator[AuditEvent]:
    waived = False
    for place, note in enumerate(walk):
        if note.get("demand_waived") and not waived:
            yield AuditEvent(waiver.MESSAGE, waiver.payload(walk[:place], over_target), "warning")
        waived = bool(note.get("demand_waived"))
        match note.get("outcome"):
            case "skipped":
                payload = {"reason": note["reason"], "candidates_total": note["nodes"], "first": note["first"]}
                yield AuditEvent("schedule candidates over the load target left for last", payload)
            case "failing":
                payload = {"candidates_total": note["nodes"], "first": note["first"]}
                yield AuditEvent("schedule candidates on which creates failed left for last", payload)
            case "busy":
                yield AuditEvent(LOCKED, {"node": note["node"], "enforce_demand": not waived})
            case "rulebroken":
                yield AuditEvent(RULE_BROKEN, {"node": note["node"], "rule": note.get("rule")})
            case "refused":
                payload = {
                    key: note[key] for key in ("node", "failing_stage", "dimensions", "ineligible") if key in note
                }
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
