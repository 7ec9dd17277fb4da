"""The descent of a disk. `tests/services/disk_snapshots/test_history.py` has what each operation does to it."""

from fleet.model.snapshots import descent


def test_descent_keeps_only_its_newest_spans() -> None:
    spans = descent.new_disk("0")
    for number in range(1, 1000):
        spans = descent.new_disk(str(number), number, descent.until(spans, number))

    assert [int(span.instance_uuid) for span in spans] == list(range(999, 999 - descent.SPANS_MAX, -1))
    assert len(descent.unknown("next", spans)) == descent.SPANS_MAX
