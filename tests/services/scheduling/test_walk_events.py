"""Only the successful try determines whether a placement was waived."""

from __future__ import annotations

from fleet.services.scheduling import walk_events

LOCKED = {"node": "n1", "outcome": "busy", "demand_waived": True}


def test_waived_try_on_locked_node_does_not_mark_later_placement() -> None:
    assert not walk_events.is_waived([])
    assert not walk_events.is_waived([LOCKED])
    assert not walk_events.is_waived([LOCKED, {"node": "n2", "outcome": "refused"}])


def test_trailing_waiver_note_marks_placement_waived() -> None:
    assert walk_events.is_waived([walk_events.WAIVER_NOTE])
    assert walk_events.is_waived([LOCKED, walk_events.WAIVER_NOTE])
