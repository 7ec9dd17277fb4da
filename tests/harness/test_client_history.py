"""The judge of the Galera soak finds each kind of violation."""

from dataclasses import replace

import pytest

from tests.support.races.client_history import Call, violations

CREATE = Call(method="POST", mark="a", uuid="1", status=201, prize="slot")
UPDATE = Call(method="PATCH", mark="b", uuid="1", status=200)
DELETE = Call(method="DELETE", mark="c", uuid="1", status=202)


def instance(marks, uuid="1", state="running"):
    return {"uuid": uuid, "state": state, "metadata": dict.fromkeys(marks)}


@pytest.mark.parametrize(
    ("history", "instances", "kinds"),
    [
        ([CREATE, UPDATE, DELETE], [instance("ab", state="deleted")], []),
        ([CREATE], [], ["lost"]),
        ([CREATE, UPDATE], [instance("a")], ["lost"]),
        ([CREATE, DELETE], [instance("a")], ["lost"]),
        ([CREATE], [instance("a"), instance("a", "2")], ["doubled"]),
        ([CREATE], [instance("a", state="deleted")], ["deleted unasked"]),
        ([replace(CREATE, status=507)], [instance("a")], ["refused but stored"]),
        ([replace(CREATE, status=500)], [], ["internal error"]),
        ([CREATE, replace(CREATE, mark="b", uuid="2")], [instance("a"), instance("b", "2")], ["several winners"]),
    ],
)
def test_violations(history, instances, kinds):
    assert [text.partition(":")[0] for text in violations(history, instances)] == kinds
