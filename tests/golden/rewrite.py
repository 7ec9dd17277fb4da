"""Regenerate the golden decisions: `python -m tests.golden.rewrite`.

Review the diff before committing: decisions stored by released versions must replay unchanged.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from fleet.model.request import parse_stored_request
from fleet.placement.cluster_view import ClusterView
from fleet.placement.pipeline import decide

CASES = Path(__file__).parent / "decisions"


def answer(case: dict[str, Any]) -> dict[str, Any]:
    """The decision of a case after a JSON round trip."""
    request = parse_stored_request(case["request"])
    decision = decide(request, ClusterView.from_json(case["snapshot"]), case["seed"], explain=case["explain"])
    read: dict[str, Any] = json.loads(json.dumps(decision.as_dict()))
    return read


def main() -> None:
    for path in sorted(CASES.glob("*.json")):
        case = json.loads(path.read_text())
        path.write_text(json.dumps({**case, "decision": answer(case)}, indent=1) + "\n")


if __name__ == "__main__":
    main()
