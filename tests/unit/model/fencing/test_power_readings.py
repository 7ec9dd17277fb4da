"""What follows from the readings of a silent node's power."""

import pytest

from fleet.model.fencing.fencing import Power
from fleet.model.fencing.power_readings import PowerReadings
from fleet.model.fencing.recovery_pace import FAST, NORMAL

ON = Power.ON
OFF = Power.OFF


def after(powers_by_moment):
    readings = PowerReadings(outage_at=1)
    for moment, power in powers_by_moment.items():
        readings = readings.after(power, moment)
    return readings


@pytest.mark.parametrize(
    ("powers", "stays_off", "hangs"),
    [
        ({}, False, False),
        ({0: OFF, 19: OFF}, False, False),
        ({0: OFF, 20: OFF}, True, False),
        ({0: OFF, 10: None, 20: OFF}, True, False),
        ({0: OFF, 10: ON, 20: OFF}, False, False),
        ({0: OFF, 20: OFF, 30: None}, False, False),
        ({0: ON}, False, True),
        ({0: OFF, 10: ON, 609: ON}, False, False),
        ({0: OFF, 10: ON, 610: ON}, False, True),
        ({0: ON, 10: None, 20: ON}, False, False),
    ],
)
def test_conclusions(powers, stays_off, hangs):
    readings = after(powers)

    assert (readings.stays_off, readings.hangs) == (stays_off, hangs)


@pytest.mark.parametrize(("power", "pace", "seconds"), [(ON, FAST, 10), (None, FAST, 60), (OFF, NORMAL, 20)])
def test_pause_until_the_next_reading(power, pace, seconds):
    readings = after({0: power})

    assert [readings.is_due(moment, pace) for moment in (seconds - 1, seconds)] == [False, True]
