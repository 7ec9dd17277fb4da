"""Marking a header, and reading ranges without the mark."""

import pytest

from fleet.disk_stream.increment_mark import MARKED_BYTES, is_marked, marked, unmarked
from fleet.model.base.units import MIB
from tests.support.storage.stored_disks import qcow2_of


@pytest.mark.parametrize("count", [1, 5, 12, 112])
def test_ranges_of_any_length_lose_only_the_pointer(count: int) -> None:
    plain = qcow2_of(MIB, {})[:MARKED_BYTES]
    head = marked(plain[:112])

    joined = b"".join(unmarked(head[offset : offset + count], offset) for offset in range(0, len(head), count))

    assert [is_marked(each) for each in (plain, head, joined)] == [False, True, False]
    assert joined[:120] == plain[:120]
    assert joined[120:] == head[120:]
