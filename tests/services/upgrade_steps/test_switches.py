"""Which fleets must act because a switch is gone."""

from fleet.ledger.records import events
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane.cluster_config import CHANGED
from fleet.model.access.actor import FLEET
from fleet.services.upgrade_steps.switches import steps
from tests.support.ledger.fleet_setup import NAMESPACE, give_name
from tests.support.services.placement_setup import context, created, node


def switch(db, key, value):
    db.unit(lambda conn: events.record(conn, "cluster", "config", CHANGED, {"key": key, "new": value}, by=FLEET))


def switch_all_on(db):
    for key in ("STRICT_NAMES", "UNIQUE_NAMES", "CONFIRM_DATA_LOSS"):
        switch(db, key, "true")


def test_only_a_switch_that_was_off_has_a_step(db):
    for name in ("system", "shop"):
        namespaces.ensure(db, name)
    assert len(steps(db)) == 3
    switch_all_on(db)
    assert steps(db) == []

    switch(db, "STRICT_NAMES", "false")

    assert ["NAMESPACE/NAME" in step for step in steps(db)] == [True]


def test_fleet_without_tenants_keeps_its_bare_names(db):
    namespaces.ensure(db, "system")

    assert not any("NAMESPACE/NAME" in step for step in steps(db))


def test_namesakes_are_named(db):
    ctx = context(db)
    node(db, ctx, "a")
    switch_all_on(db)
    created(ctx, name="single")
    created(ctx, name="web")
    give_name(db, created(ctx).uuid, "web")

    (step,) = steps(db)

    assert f"these names: {NAMESPACE}/web." in step
