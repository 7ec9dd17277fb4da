"""The check of written data objects to each kind of loss, once the fix that prevents it is undone."""

import pytest

from tests.overlap import announced_losses, undone_fixes
from tests.overlap.runs import replay
from tests.overlap.written_data import LOST

SHARED = "node n1 4 nfs; pool n1 nfs; create_with_disks a; run n1 a.create; node n2 4 nfs; pool n2 nfs"
REPLACED = "run n1 a.snapshot; remove_disk a data; run n1 a.remove_disk; add_disk a data; run n1 a.add_disk"
CASES = {
    undone_fixes.a_delete_goes_on_after_a_failed_copy: (
        "snapshot a; delete a; limit_snapshots 0",
        announced_losses.WITHOUT_COPY,
    ),
    undone_fixes.a_restore_takes_a_name_for_the_disk: (
        f"snapshot a; {REPLACED}; power a stop; run n1 a.stop; restore a a.1",
        announced_losses.BY_NAME,
    ),
    undone_fixes.the_rotation_drops_the_last_copy_of_a_disk: (
        f"snapshot a scheduled; {REPLACED}; snapshot a scheduled",
        announced_losses.WITH_SNAPSHOT,
    ),
    undone_fixes.a_worker_takes_the_word_of_the_ledger: (
        "back_up; migrate a n2; run n2 a.migrate; run n1 a.migrate; restore_ledger; delete a",
        announced_losses.UNDER_DOMAIN,
    ),
}


@pytest.mark.parametrize("undo", CASES)
def test_loss_is_noticed_only_without_the_fix(undo, monkeypatch):
    script, objection = CASES[undo]
    lines = f"{SHARED}; {script}".split("; ")
    assert replay(lines).violation is None

    undo(monkeypatch)
    assert replay(lines).violation.rule == f"{LOST} {objection}"
