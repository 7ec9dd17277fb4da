"""Each problem has its exception, whose text has the remedies."""

import pickle

import pytest

from fleet.api.problems import CODES
from fleet.client import ApiError, Conflict, OutOfCapacity, Response, Unavailable, Unplaceable, WaitTimeout
from fleet.client.errors import BY_CODE

REMEDIES = [
    {"text": "Ask for 2 vCPUs", "by": "caller", "change": [{"field": "cpus", "to": 2}], "node": "n1", "nodes": 1},
    {"text": "Uncordon n2", "by": "operator", "change": [{"action": "uncordon"}], "node": "n2", "nodes": 1},
]


def error_of(status, code, **more):
    return Response(status, {"code": code, "status": status, "detail": "no room", **more}).error("/instances")


def test_every_code_of_the_api_has_a_class():
    assert set(BY_CODE) <= set(CODES)
    assert [code for code, (status, _) in CODES.items() if type(error_of(status, code)) is ApiError] == []


@pytest.mark.parametrize(
    ("status", "code", "kind"),
    [
        (503, "no_nodes", Unplaceable),
        (503, "overloaded", Unavailable),
        (409, "later", Conflict),
        (418, "tea", ApiError),
    ],
)
def test_class_follows_the_code_and_else_the_status(status, code, kind):
    assert type(error_of(status, code)) is kind


def test_refusal_has_its_remedies_as_text_and_as_data():
    error = error_of(507, "out_of_capacity", remedies=REMEDIES)

    assert isinstance(error, OutOfCapacity)
    assert str(error) == "no room\n  Ask for 2 vCPUs\n  Uncordon n2 (needs the admin)"
    assert error.remedies[0].change == [{"field": "cpus", "to": 2}]


@pytest.mark.parametrize(
    "error", [error_of(507, "out_of_capacity", remedies=REMEDIES), WaitTimeout("late", "look", uuid="u", last=None)]
)
def test_error_can_leave_a_process_pool(error):
    copy = pickle.loads(pickle.dumps(error))

    assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))
