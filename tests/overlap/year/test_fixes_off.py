"""With a fix turned off, random years find its fault. This shows that the simulation can find such faults."""

import pytest

from fleet.model.fencing.power_readings import PowerReadings
from tests.overlap.year.plans import draw
from tests.overlap.year.runs import play, shrink
from tests.overlap.year.site import CHECKLIST

SEEDS = range(30)
STAYS_DOWN = "a guest that could run does not"


def a_fenced_host_stays_away(monkeypatch):
    monkeypatch.setitem(CHECKLIST, "AUTO_RETURN", "false")


def guests_stay_on_a_broken_host(monkeypatch):
    monkeypatch.setitem(CHECKLIST, "AUTO_LEAVE_BROKEN_HOST", "false")


def a_crashed_guest_stays_off(monkeypatch):
    monkeypatch.setitem(CHECKLIST, "DEFAULT_RESTART", "no")


def a_host_that_has_shut_down_keeps_its_guests(monkeypatch):
    monkeypatch.setattr(PowerReadings, "stays_off", False)


def days_with(kind, seed):
    """Leaving out the other days of a year only saves time."""
    plan = draw(seed)
    days = {fault.day for fault in plan.faults if fault.kind == kind}
    return plan._replace(faults=[fault for fault in plan.faults if fault.day in days])


@pytest.mark.soak
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("turn_off", "kind", "rule"),
    [
        (a_fenced_host_stays_away, "hang", "the fleet does not heal"),
        (guests_stay_on_a_broken_host, "lose_ceph", STAYS_DOWN),
        (a_crashed_guest_stays_off, "crash_guest", STAYS_DOWN),
        (a_host_that_has_shut_down_keeps_its_guests, "shutdown", STAYS_DOWN),
    ],
)
def test_random_years_find_the_fault(turn_off, kind, rule, monkeypatch, record_property):
    with monkeypatch.context() as patches:
        turn_off(patches)
        runs = (play(days_with(kind, seed)) for seed in SEEDS)
        failed = next((run for run in runs if run.violation is not None and run.violation.rule == rule), None)
        assert failed is not None
        plan = shrink(failed).plan
    with_fix = play(plan)

    record_property("summary", f"{turn_off.__name__}: {'; '.join(str(plan).splitlines())}")
    assert with_fix.violation is None, with_fix.report()
