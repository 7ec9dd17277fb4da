import pytest

from fleet.sentences.template import fill

TEMPLATE = "{name|A disk} grew[ from {old:disk} to {new:disk}]"


@pytest.mark.parametrize(
    ("payload", "expected"),
    [
        ({"name": "data", "old": 0, "new": 20480}, "data grew from 0 GiB to 20 TiB"),
        ({"name": "", "new": 2}, "A disk grew"),
        ({"name": "[{new}] \\1", "new": 2}, "[{new}] \\1 grew"),
    ],
)
def test_missing_fields_leave_their_part_out_and_values_stay_text(payload: dict[str, object], expected: str) -> None:
    assert fill(TEMPLATE, payload) == expected
