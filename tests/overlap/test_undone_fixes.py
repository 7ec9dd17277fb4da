"""Without the fix for a known fault, the simulation finds that fault."""

import time

import pytest

from tests.overlap import themes, undone_fixes
from tests.overlap.announced_losses import BY_NAME, UNDER_DOMAIN, WITH_SNAPSHOT, WITHOUT_COPY
from tests.overlap.runs import explore, play, replay
from tests.overlap.settling import NO_WAY_OUT
from tests.overlap.violation import Violation
from tests.overlap.written_data import LOST

SEEDS_MAX = 500
NEVER_TRUE = "a recorded size was never true"
# The theme in which each fault is searched, and the rule that it breaks.
FAULTS = {
    undone_fixes.removing_a_node_strands_its_work: (themes.GENERAL, "work stays open"),
    undone_fixes.a_returning_node_opens_at_once: (themes.GENERAL, "a node is over its limit"),
    undone_fixes.a_fork_keeps_the_size_of_a_cancelled_resize: (themes.CANCELLED_RESIZES, NEVER_TRUE),
    undone_fixes.an_evacuation_undoes_a_rollback: (themes.GENERAL, "an evacuation brings back rejected data"),
    undone_fixes.a_delete_goes_on_after_a_failed_copy: (themes.FAILING_COPIES, f"{LOST} {WITHOUT_COPY}"),
    undone_fixes.a_restore_takes_a_name_for_the_disk: (themes.REUSED_NAMES, f"{LOST} {BY_NAME}"),
    undone_fixes.the_rotation_drops_the_last_copy_of_a_disk: (themes.REUSED_NAMES, f"{LOST} {WITH_SNAPSHOT}"),
    undone_fixes.an_operation_waits_for_its_pool_whatever_happens: (themes.OFFLINE_POOLS, NO_WAY_OUT),
    undone_fixes.a_worker_takes_the_word_of_the_ledger: (themes.RESTORED_LEDGER, f"{LOST} {UNDER_DOMAIN}"),
}


@pytest.mark.soak
@pytest.mark.timeout(20 * 60)
@pytest.mark.parametrize("undo", FAULTS)
def test_random_steps_find_the_fault(undo, monkeypatch, record_property):
    theme, rule = FAULTS[undo]
    undo(monkeypatch)
    began = time.monotonic()
    steps = 0
    for seed in range(SEEDS_MAX):
        run = explore(seed, theme)
        steps += run.steps
        if run.violation is not None:
            break
    else:
        pytest.fail(f"none of {SEEDS_MAX} seeds found the fault; give it a theme in themes.py")
    # Any crash is a violation, even one that the test's timeout causes inside SQLite.
    assert run.violation.rule == rule, run.report()
    effort = f"seed {seed}, {steps:,} steps, {time.monotonic() - began:.0f} s"
    record_property("summary", f"overlap: {undo.__name__} was found: {effort}")
    monkeypatch.undo()
    assert replay(run.lines).violation is None, "these steps fail even with the fix"


def test_a_fence_ends_the_move_that_holds_the_reservation(monkeypatch):
    """Only between a moving resize's arrival and its end can a second move wait. Random steps miss that moment."""
    script = """
        node n1 2
        create a
        run n1 a.create
        node n2 4
        resize a cpus=3
        node n3 4
        run n2 a.migrate
        run n1 a.migrate
        run n2 a.migrate hypervisor.resize
        migrate a n3
        power_off n2
        evacuate n2 rebuild
        lead
    """
    assert play(script) == {"a": "running on n3"}

    undone_fixes.recovery_takes_the_first_move_for_the_holder(monkeypatch)
    with pytest.raises(Violation, match="a guest has vanished"):
        play(script)
