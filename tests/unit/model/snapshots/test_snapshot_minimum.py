"""Which policies are weaker than the cluster's, here and in the revision that marks them."""

from zoneinfo import ZoneInfo

import pytest

from fleet.ledger.migrations.versions import r0052_protection as revision
from fleet.model.snapshots.snapshot_minimum import policy_shortfall
from fleet.model.snapshots.snapshot_policy import SnapshotPolicy

HOUR = 3600
DAY = 24 * HOUR


def policy(every_seconds=DAY, keep=7, window="", zone="UTC"):
    return SnapshotPolicy(scope="any", every_seconds=every_seconds, keep=keep, window=window, zone=ZoneInfo(zone))


def row(policy):
    names = {"every_seconds": policy.every_seconds, "keep": policy.keep}
    return names | {"daily_window": policy.window, "zone": str(policy.zone)}


@pytest.mark.parametrize(
    ("own", "cluster_window", "is_weaker"),
    [
        (policy(), "23:00-03:00", False),
        (policy(HOUR, 1), "", False),
        (policy(keep=6), "", True),
        (policy(2 * DAY, 100), "", True),
        (policy(window="23:00-03:00"), "23:00-03:00", False),
        (policy(window="22:00-04:00"), "1:00-3:00", False),
        (policy(window="00:00-24:00"), "23:00-03:00", False),
        (policy(window="00:00-05:00"), "23:00-03:00", True),
        (policy(window="23:00-02:59"), "23:00-03:00", True),
        (policy(window="23:00-03:00", zone="Asia/Tokyo"), "23:00-03:00", True),
        (policy(window="01:00-05:00"), "", True),
    ],
)
def test_weaker_policy(own, cluster_window, is_weaker):
    cluster = policy(window=cluster_window)

    assert (policy_shortfall(own, cluster) is not None) == is_weaker
    assert revision._is_weaker(row(own), row(cluster)) == is_weaker


@pytest.mark.parametrize(
    ("cluster", "seconds"),
    [(policy(window="01:00-05:00"), 7 * DAY), (policy(HOUR, 48), 2 * DAY), (policy(HOUR, 9, "01:00-05:00"), 3 * DAY)],
)
def test_longest_period(cluster, seconds):
    assert cluster.longest_period_seconds == seconds
