"""A restored ledger does not overtake a domain's record, also if the database's clock has stepped back."""

import pytest

from fleet.ledger import updates
from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.plan import Plan, Written
from fleet.ledger.records import instances
from fleet.ledger.records.instances import InstanceChange
from fleet.model.domains.domain import DomainRecord
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup
from tests.support.services.reschedule_setup import running
from tests.support.services.update_setup import update


def change(ctx, uuid, **fields):
    assert fleet_setup.applied(ctx.database, Plan(changes=(InstanceChange(uuid=uuid, **fields),))) == Written()


CHANGES = {
    "update": lambda ctx, uuid: update(ctx, uuid, tags={"changed": ctx.new_uuid()}),
    "finished work": lambda ctx, uuid: change(ctx, uuid, revises=True),
    "voided work": lambda ctx, uuid: change(ctx, uuid, voids_work=True),
}


@pytest.mark.parametrize(
    ("lost", "after_backup"),
    [("voided work", "update"), ("update", "update"), ("finished work", "update"), ("finished work", "voided work")],
)
def test_lost_change_stays_the_later_one(db, lost, after_backup):
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "a")
    uuid = running(ctx, {}).uuid
    with time_travel.ago(db, -3600):
        change(ctx, uuid, revises=True)
    in_backup = instances.get(db, uuid).revision
    CHANGES[lost](ctx, uuid)
    in_domain = instances.get(db, uuid).revision
    fleet_setup.execute(db, f"UPDATE instances SET revision = {in_backup}, unconfirmed = 1")

    CHANGES[after_backup](ctx, uuid)

    assert in_backup < instances.get(db, uuid).revision < in_domain


def test_protection_from_after_the_restore_outlasts_a_record_from_the_future(db):
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "a")
    uuid = running(ctx, {}).uuid
    update(ctx, uuid, protected=True)
    request = instances.get(db, uuid).request
    in_an_hour_us = now_us(db) + 3600 * time_travel.SECOND_US
    record = DomainRecord(name="renamed", request=request, protected=False, revision=in_an_hour_us)

    assert updates.take_record(db, uuid, record)

    instance = instances.get(db, uuid)
    assert (instance.name, instance.protected) == ("renamed", True)
