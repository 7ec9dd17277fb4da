"""The times from a node's silence to its fencing, for each value of `RECOVERY_PACE`.

A node is held to the short silence only if it was told to sample that often, so each sample carries its own limit:

| who            | does                                                                                |
|----------------|-------------------------------------------------------------------------------------|
| sf-resources   | says with each sample that it follows the pace                                      |
| the API        | stores the metric `SILENCE_METRIC` with the sample, and answers with the interval   |
| the reconciler | marks the node as missing after that silence, if the services were there to hear it |

Any other sample counts for `NODE_METRICS_MAX_AGE_SECONDS`. So does every sample for placement.
"""

import math
from dataclasses import dataclass
from decimal import Decimal
from typing import Final

SILENCE_METRIC: Final = "missing_after_seconds"
SHORT_SILENCE_SECONDS: Final = 25  # an interval, the timeout of a frozen API, and the call to the next one


@dataclass(frozen=True, slots=True, kw_only=True)
class Pace:
    sample_seconds: int
    fence_after_seconds: int  # the default of FENCE_AFTER_SECONDS
    check_seconds: int  # between two looks for silent nodes, and at the missing ones
    ping_seconds: int  # for the answer of a worker
    retry_seconds: int  # after a failed fencing
    probe_seconds: int  # between two reads of the power of a node that must not be switched off
    probation_seconds: int  # for which a returned node must be healthy before AUTO_RETURN uncordons it


NORMAL: Final = Pace(
    sample_seconds=60,
    fence_after_seconds=300,
    check_seconds=10,
    ping_seconds=5,
    retry_seconds=30,
    probe_seconds=60,
    probation_seconds=900,
)
FAST: Final = Pace(
    sample_seconds=5,
    fence_after_seconds=15,
    check_seconds=2,
    ping_seconds=3,
    retry_seconds=10,
    probe_seconds=10,
    probation_seconds=300,
)
FAST_NODES_MAX: Final = 16  # a larger fleet has the normal pace by default, because each sample is a write
PACES: Final = {"normal": NORMAL, "fast": FAST}


def allowed_silence_seconds(measuring_seconds: Decimal) -> int:
    """A sample is dated at the start of its measuring, and the next one may take as long."""
    return SHORT_SILENCE_SECONDS + math.floor(2 * measuring_seconds)


def missing_after_seconds(silence_metric: int | None, max_age_seconds: int) -> int:
    """Return the age of a sample at which its node is missing."""
    allowed_seconds = silence_metric or max_age_seconds
    return min(max(allowed_seconds, SHORT_SILENCE_SECONDS), max_age_seconds)
