"""The cursors of lists."""

import pytest

from fleet.api.paging import Paging
from fleet.model.errors import InvalidRequest


@pytest.mark.parametrize("cursor", ["", "x", "1", "1.2", "-1." + "a" * 36, "9" * 19 + "." + "a" * 36, "1." + "g" * 36])
def test_invalid_cursor_is_refused(cursor: str) -> None:
    with pytest.raises(InvalidRequest) as refused:
        Paging(cursor=cursor).position()

    assert refused.value.extra["errors"][0]["field"] == "cursor"


def test_cursors_round_trip() -> None:
    uuid = "00000000-0000-4000-8000-000000000000"

    assert Paging(cursor=f"17.{uuid}").position() == (17, uuid)
    assert Paging(cursor=None).position() is None
    assert Paging(cursor="42").number() == 42
    assert (Paging(cursor="node-1").last_name(), Paging(cursor=None).last_name()) == ("node-1", "")
    with pytest.raises(InvalidRequest):
        Paging(cursor="４２").number()
