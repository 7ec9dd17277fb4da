"""`operation finish` for a guest that changes its memory faster than it is copied."""

import pytest

from tests.overlap.runs import play

COPYING = """
    node n1
    create a
    run n1 a.create
    dirty_memory a
    node n2
    migrate a
    run n2 a.migrate
    run n1 a.migrate hypervisor.migrating
"""


@pytest.mark.parametrize(
    ("steps", "home"),
    [
        (["wait 2"], "n1"),
        (["finish a.migrate", "wait 2"], "n2"),
        (["finish a.migrate", "kill_worker n1", "start_worker n1", "wait 70"], "n2"),
        (["finish a.migrate", "cancel a.migrate", "wait 2"], "n1"),
    ],
)
def test_a_finish_outlasts_the_worker_and_gives_way_to_a_cancel(steps, home):
    script = COPYING + "\n".join([*steps, "run n1 a.migrate"])
    assert play(script) == {"a": f"running on {home}"}
