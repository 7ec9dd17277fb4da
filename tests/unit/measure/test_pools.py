from decimal import Decimal
from threading import Event

from fleet.measure import pools
from fleet.model.base.units import GIB
from fleet.model.storage.storage_pools import PoolSample
from fleet.storage.pool import PoolSpace


class SlowPool:
    name = "vms"
    storage = "ceph"

    def __init__(self):
        self.scans = 0
        self.cause = ""
        self.free_gb = 90
        self.may_answer = Event()

    def offline(self, cause):
        return cause

    def probe(self):
        return PoolSample(offline=self.cause)

    def guests_mb(self):
        self.may_answer.wait(60)
        self.scans += 1
        return 0

    def has_undeletable(self):
        return True

    def space(self):
        return PoolSpace(100 * GIB, self.free_gb * GIB)


def test_result_of_a_slow_scan_is_published_and_the_scan_is_not_repeated(monkeypatch):
    monkeypatch.setattr(pools, "SCAN_SECONDS_MAX", 0)
    pool = SlowPool()
    measured = pools._MeasuredPool(pool, 0, Decimal(1))
    measured.measure(now=0)
    measured.measure(now=90)
    assert (measured.latest.offline, measured.latest.total_gb) == ("", None)

    pool.may_answer.set()
    measured._running_scan.result(60)
    pool.may_answer.clear()
    measured.measure(now=105)
    measured.measure(now=120)

    assert (measured.latest.total_gb, measured.latest.free_gb, pool.scans) == (100, 90, 1)


def test_scan_that_spans_an_outage_is_repeated(monkeypatch):
    monkeypatch.setattr(pools, "SCAN_SECONDS_MAX", 0)
    pool = SlowPool()
    measured = pools._MeasuredPool(pool, 0, Decimal(1))
    measured.measure(now=0)
    pool.cause = "is not mounted"
    measured.measure(now=45)
    pool.may_answer.set()
    measured._running_scan.result(60)

    pool.cause = ""
    pool.free_gb = 5
    monkeypatch.setattr(pools, "SCAN_SECONDS_MAX", 60)
    measured.measure(now=60)

    assert measured.latest.free_gb == 5


def test_undeletable_leftover_stays_in_the_sample_between_two_scans():
    pool = SlowPool()
    pool.may_answer.set()
    measured = pools._MeasuredPool(pool, 0, Decimal(1))

    measured.measure(now=0)
    measured.measure(now=15)

    assert (measured.latest.has_undeletable, pool.scans) == (True, 1)
