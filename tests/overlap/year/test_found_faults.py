"""Plans of which each has once broken an invariant."""

import pytest

from tests.overlap.year.plans import parse
from tests.overlap.year.runs import play

PLANS = {
    "a leader without Ceph cannot block a dead host": """
        hosts 4 replicas 0
        day 1 +0 lose_ceph h1 5000
        day 1 +400 power_cut h4 3000
    """,
    "a host dies while an evacuated guest arrives": """
        hosts 3 replicas 0
        day 1 +0 hang h1 3000
        day 1 +55 general_power_cut h2 9000
    """,
    "a lost commit leaves a second domain": """
        hosts 3 replicas 0
        day 1 +0 lose_ceph h1 300
        day 1 +175 general_power_cut h1 9000
    """,
    "a clock that steps back ends an evacuation": """
        hosts 3 replicas 2
        day 8 +0 clock_ahead leader 615
        day 8 +1 lose_uplink receiver 8074
        day 8 +75 planned_reboot h1 26
        day 8 +76 power_cut receiver 9365
        day 8 +77 clock_ahead receiver 2493
    """,
    "a restart gives up while the system disk is full": """
        hosts 3 replicas 0
        day 1 +0 disk_full h1 900
        day 1 +60 crash_guest h1 0
    """,
    "a repaired host is uncordoned while it boots": """
        hosts 3 replicas 0
        day 1 +0 repair_after_fence h1 600
    """,
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANS)
def test_plan_breaks_no_invariant(name):
    run = play(parse(PLANS[name]))

    assert run.violation is None, run.report()
