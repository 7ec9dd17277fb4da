"""Snapshots and restores, while they meet other operations and deaths."""

import pytest

from fleet.model.errors import Conflict
from tests.overlap.runs import play

TAKEN = """
    node n1 4
    create a
    run n1 a.create
    node n2 4
    snapshot a stopped
    run n1 a.stop
    run n1 a.snapshot
"""


def test_a_restored_guest_moves_and_forks_without_its_snapshot():
    settled = play(f"""{TAKEN.rstrip()}
        restore a a
        migrate a n2                # waits behind the restore
        run n1 a.restore
        delete_snapshot a
        run n2 a.migrate
        run n1 a.migrate
        run n2 a.migrate
        fork a b
    """)
    assert settled == {"a": "stopped on n2", "b": "running on n2"}


def test_a_parent_is_deleted_while_its_child_is_made_and_the_child_outlives_the_node():
    settled = play(f"""{TAKEN.rstrip()}
        snapshot a
        run n1 a.snapshot snapshot.streamed
        delete_snapshot a.1
        run n1 a.snapshot
        verify_snapshot a.2
        power_off n1
        evacuate n1 restore
        lead
        lead
        run n2 a.evacuate
    """)
    assert settled == {"a": "stopped on n2"}


def test_an_evacuation_takes_the_parent_of_a_spoiled_snapshot():
    settled = play(f"""{TAKEN.rstrip()}
        snapshot a
        run n1 a.snapshot
        damage a.2 cut
        verify_snapshot a.2
        power_off n1
        evacuate n1 restore
        lead
        lead
        run n2 a.evacuate
    """)
    assert settled == {"a": "stopped on n2"}


def test_a_cancel_comes_too_late_for_a_restore_whose_worker_died_after_the_swap():
    settled = play(f"""{TAKEN.rstrip()}
        restore a a
        run n1 a.restore restore.done
        kill_worker n1
        cancel a.restore
        migrate a n2
    """)
    assert settled == {"a": "stopped on n2"}


def test_an_evacuation_keeps_its_snapshot_from_being_deleted():
    with pytest.raises(Conflict, match="is getting its disk from snapshot"):
        play(f"""{TAKEN.rstrip()}
            power_off n1
            evacuate n1 restore
            lead
            lead
            delete_snapshot a
        """)


def test_a_node_dies_during_a_snapshot_and_its_guest_returns_from_the_earlier_one():
    settled = play(f"""{TAKEN.rstrip()}
        power a start
        run n1 a.start
        snapshot a
        run n1 a.snapshot snapshot.streamed
        power_off n1
        evacuate n1 restore
        lead
        lead
        run n2 a.evacuate
    """)
    assert settled == {"a": "running on n2"}


@pytest.mark.parametrize("how", ["altered", "cut", "missing"])
def test_an_operator_chooses_an_older_snapshot_after_the_newest_proved_damaged(how):
    settled = play(f"""{TAKEN.rstrip()}
        snapshot a
        run n1 a.snapshot
        damage a.2 {how}
        power_off n1
        evacuate n1 restore
        lead
        run n2 a.evacuate
        cancel_task evacuate
        wait 20
        run n2 a.clean
        evacuate_choosing n1 a a.1
        lead
        run n2 a.evacuate
    """)
    assert settled == {"a": "stopped on n2"}
