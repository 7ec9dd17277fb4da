"""Quotas for tests that work on the ledger."""

from fleet.ledger.quotas import quota_counters, quota_limits
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from tests.support.ledger.fleet_setup import NAMESPACE


def set_quota(db, namespace=NAMESPACE, **limits):
    namespaces.ensure(db, namespace)
    return quota_limits.put(db, namespace, lambda _present: limits, by=FLEET)


def used(db, name):
    return quota_counters.find(db, NAMESPACE).used[name]
