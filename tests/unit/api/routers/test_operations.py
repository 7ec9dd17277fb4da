"""The API gives an operation's progress as a number too, whichever release its worker runs."""

from dataclasses import fields

import pytest

from fleet.api.routers.operations import OperationAnswer
from fleet.model.operations.operation import OperationView
from fleet.model.operations.progress import ProgressReport


@pytest.mark.parametrize(
    ("stored", "percent"),
    [
        ("", None),
        ("copying", None),
        ("copying: 0 %", 0),
        ("copying, guest throttled by 40 %", None),
        ("copying, guest throttled by 40 %: 93 %", 93),
        ("downloading debian-12: 43 %", 43),
        ("downloading 5%: 100 %", 100),
    ],
)
def test_the_answer_has_the_percentage_of_the_stored_progress(stored: str, percent: int | None) -> None:
    values = dict.fromkeys(field.name for field in fields(OperationView))
    values |= dict.fromkeys(("uuid", "instance_uuid", "namespace", "step", "requested_by"), "any")
    values |= {"kind": "migrate", "state": "running", "params": {}}
    values |= dict.fromkeys(("attempts", "attempts_max", "created_at", "updated_at"), 1)
    values["progress"] = stored

    answer = OperationAnswer.of(OperationView(**values))

    assert answer.progress == stored
    assert answer.progress_percent == percent
    assert str(ProgressReport.parse(stored)) == stored
