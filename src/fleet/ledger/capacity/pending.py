"""Pending memory and disk: the part of a charge that the node's sample cannot include yet.

That is all of a draft, of an incoming charge, and of a charge that settled when the measuring began or later. Of any
other charge it is the growth since then. The rule exists as SQL for sums, and in Python for one charge.
"""

from fleet.model.capacity import capacity
from fleet.model.capacity.admission import Charge
from fleet.model.capacity.resources import Amounts

DIMENSIONS = ("memory_mb", "disk_gb")
# For `each`. `ch` is a charge, and `c` the capacity row of its node.
AMOUNT = """CASE WHEN ch.settled_at IS NULL OR ch.role = 'incoming' OR ch.settled_at >= c.sample_at THEN ch.#
    WHEN ch.grown_at >= c.sample_at THEN ch.grown_# ELSE 0 END"""


def amounts(charge: Charge, sample_at_us: int) -> Amounts:
    missed = charge.role == "incoming" or capacity.missed_by_sample(charge.settled_at_us, sample_at_us)
    return charge.amounts if missed else grown_since(charge, sample_at_us)


def grown_since(charge: Charge, sample_at_us: int) -> Amounts:
    """Growth is one sum with the time of its last part, so a sample between two growths counts both as pending."""
    missed = charge.grown_at_us is not None and capacity.missed_by_sample(charge.grown_at_us, sample_at_us)
    return charge.grown if missed else Amounts()
