"""Retention announces the removal of deleted instances, and keeps those that are still needed."""

import pytest

from fleet.ledger.checks import observed_domains, retention
from fleet.ledger.records import events, instances
from fleet.model.config.cluster_config import ClusterConfig
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import execute
from tests.support.services import placement_setup


def deleted_long_ago(db, *, keeps_charge=False):
    ctx = placement_setup.context(db, scheduler_target_load="0")
    placement_setup.node(db, ctx, "a", cpus=40)
    first, second = (instances.get(db, placement_setup.create(ctx).uuid) for _ in range(2))
    for instance in [second] if keeps_charge else [first, second]:
        fleet_setup.delete(db, instance.uuid)
    execute(db, "UPDATE instances SET state = 'deleted', updated_at = 1")
    execute(db, "UPDATE operations SET state = 'done', updated_at = 1")
    return first


def sweep(db, lease, *, days_later=0):
    execute(db, "UPDATE config SET updated_at = updated_at - :age_us", age_us=days_later * 86_400_000_000)
    return retention.sweep(db, lease, ClusterConfig())["instances"]


def test_the_first_removal_is_announced_a_week_ahead(db, lease):
    deleted_long_ago(db)

    assert [sweep(db, lease, days_later=days) for days in (0, 6, 1)] == [0, 0, 2]

    (notice,) = events.search(db, events.EventFilter(message=retention.NOTICE)).events
    assert (notice.level, notice.payload) == ("warning", {"older_than_days": 90, "starts_in_days": 7})


@pytest.mark.parametrize("need", ["charge", "domain", "failed clean-up"])
def test_an_instance_that_is_still_needed_stays(db, lease, need):
    needed = deleted_long_ago(db, keeps_charge=need == "charge")
    if need == "domain":
        observed_domains.report(db, needed.node_id, {needed.uuid: "no_charge"})
    if need == "failed clean-up":
        execute(db, "UPDATE operations SET kind = 'clean', state = 'failed' WHERE instance_uuid = :i", i=needed.uuid)

    assert [sweep(db, lease, days_later=days) for days in (0, 7)] == [0, 1]
    assert instances.get(db, needed.uuid) is not None
