"""The waiver of the demand clause, as it appears in a stored walk."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

MARK: Final[Mapping[str, Any]] = {"demand_waived": True}
MESSAGE: Final = "no candidate admitted and some refused on demand alone, waiving demand guard"


def is_waived(walk: Sequence[Mapping[str, Any]]) -> bool:
    """Return whether the final try was waived. An earlier waived try that found its node locked does not count."""
    return bool(walk) and walk[-1] == MARK


def denials(walk: Sequence[Mapping[str, Any]]) -> dict[str, dict[str, Any]]:
    """Return the last refusal of each node."""
    return {
        note["node"]: {
            "failing_stage": note["failing_stage"],
            "dimensions": note["dimensions"],
            "demand_only": "ineligible" not in note and [one["dimension"] for one in note["dimensions"]] == ["demand"],
        }
        for note in walk
        if note.get("outcome") == "refused"
    }


def payload(walk: Sequence[Mapping[str, Any]], over_target: Mapping[str, Any] | None = None) -> dict[str, Any]:
    """Return the event's payload. The walk names only the first skipped node; a replay supplies `over_target`."""
    refused = {**(over_target or {}), **denials(walk)}
    skipped = [note for note in walk if note.get("outcome") == "skipped"]
    candidates = list(dict.fromkeys([*refused, *(note["first"] for note in skipped)]))
    return {"candidates": candidates, "denials": refused, "over_target_total": skipped[-1]["nodes"] if skipped else 0}
