"""Golden decisions are bit-identical on every machine and version."""

import json
from base64 import b64decode
from pathlib import Path

import pytest

from fleet.model.request import Reason, parse_stored_request
from fleet.placement.formats.record import decode, decode_decision
from fleet.placement.pipeline import decide
from tests.golden.rewrite import CASES, answer
from tests.support.placement.stage_order import PROMISED


@pytest.mark.parametrize("path", sorted(CASES.glob("*.json")), ids=lambda path: path.stem)
def test_decision_matches_golden_file(path: Path) -> None:
    case = json.loads(path.read_text())

    assert case["decision"] == answer(case)


def test_decision_stored_before_images_and_networks_replays() -> None:
    """The bytes are those that a version without these stages and columns wrote. Only the wording differs."""
    stored = json.loads((CASES.parent / "stored_before_images.json").read_text())
    view = decode(b64decode(stored["base"]), b64decode(stored["changes"]))

    again = decide(parse_stored_request(stored["request"]), view, stored["seed"])

    assert json.loads(json.dumps(again.as_dict())) == stored["decision"] | {"summary": again.summary}
    assert decode_decision(b64decode(stored["record"])).summary == stored["decision"]["summary"]


def test_golden_cases_cover_every_stage() -> None:
    cases = [json.loads(path.read_text())["decision"] for path in CASES.glob("*.json")]
    covered = {stage["name"] for case in cases for stage in case["stages"]}

    assert covered >= set(PROMISED.values())


def test_golden_cases_cover_decision_codes() -> None:
    codes = {json.loads(path.read_text())["decision"]["code"] for path in CASES.glob("*.json")}

    assert codes >= {
        *(None, "affinity_unsatisfiable", "affinity_unsatisfied", "labels_unmatched"),
        *("no_gpu_nodes", "no_nodes", "no_schedulable_nodes", "node_not_found", "out_of_capacity", "pin_ineligible"),
    }


def test_golden_cases_cover_every_request_reason() -> None:
    asked = {json.loads(path.read_text())["request"].get("reason", "create") for path in CASES.glob("*.json")}

    assert asked == set(Reason)
