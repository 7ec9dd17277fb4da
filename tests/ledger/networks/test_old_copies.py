"""An address stays taken while a domain that its instance has left behind may still run."""

import pytest

from fleet.ledger.checks import duplicate_addresses, observed_domains
from fleet.ledger.networks import addresses, allocation, changes, former_addresses, old_copies, records
from fleet.ledger.records import operations
from fleet.model.access.actor import FLEET
from fleet.model.errors import AddressTaken
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.operations.operation import KEEP_DISKS
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine.retry import retry
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.ledger.network_setup import (
    PROD,
    THREE,
    address_of,
    confirm,
    define,
    host,
    remove,
    report,
    set_state,
)
from tests.support.services.placement_setup import context, create, created
from tests.support.services.update_setup import on, update

NAMING_FIRST = PROD | {"fixed_addresses": {"prod": {"addresses": ["192.0.2.10/24"]}}}


@pytest.fixture
def ctx(db):
    ctx = context(db)
    for name in ("a", "old"):
        host(ctx, name, "lan", "dmz")
    return ctx


def used(ctx):
    old_copies.renew(ctx.database)
    addresses.remove_free(ctx.database)
    return allocation.room(ctx.database, records.on(ctx.database, "lan")).used


def old_node(ctx):
    return next(node.node_id for node in observed_domains.nodes(ctx.database) if node.name == "old")


def evacuated(ctx):
    """Return an instance, and the clean-up that removes its domain from the node `old`."""
    made = created(ctx, PROD | on("a"))
    set_state(ctx, made, "stopped")
    clean_up = ctx.new_uuid()
    fleet_setup.planned(ctx.database, clean_up, OperationKind.CLEAN, made.uuid, NAMESPACE, old_node(ctx))
    fleet_setup.execute(ctx.database, "UPDATE operations SET step = :step WHERE kind = 'clean'", step=KEEP_DISKS)
    return made, clean_up


def end(ctx, operation_id, state):
    assert fleet_setup.ended(ctx.database, operations.lease(ctx.database, operation_id, "worker", 60), state)


@pytest.mark.parametrize("was", ["moved", "lost"])
def test_deleted_instance_keeps_its_address_until_its_old_domain_is_removed(db, ctx, was):
    define(ctx, **THREE)
    if was == "moved":
        made, removal = evacuated(ctx)
        fleet_setup.delete(db, made.uuid)
    else:
        made = created(ctx, PROD)
        set_state(ctx, made, "lost")
        delete_instance(ctx, made.uuid, None, by=FLEET)
        [removal] = [operation.uuid for operation in operations.all_open(db, made.uuid)]
    assert used(ctx) == 1

    end(ctx, removal, OperationState.FAILED)
    assert used(ctx) == 1
    with pytest.raises(AddressTaken, match="failed to remove it"):
        create(ctx, NAMING_FIRST)

    retry(ctx, operations.get(db, removal), by=FLEET)
    end(ctx, removal, OperationState.DONE)
    assert used(ctx) == 0


@pytest.mark.parametrize("kind", [OperationKind.CLEAN, OperationKind.DELETE])
def test_earlier_clean_up_does_not_make_up_for_a_removal_that_fails_after_the_clock_steps_back(db, ctx, kind):
    define(ctx, **THREE)
    made, earlier = evacuated(ctx)
    end(ctx, earlier, OperationState.DONE)
    removal = ctx.new_uuid()
    with time_travel.ago(db, 60):
        fleet_setup.planned(db, removal, kind, made.uuid, NAMESPACE, old_node(ctx), step=KEEP_DISKS)
    end(ctx, removal, OperationState.FAILED)

    fleet_setup.delete(db, made.uuid)

    assert used(ctx) == 1


def test_old_copy_keeps_the_first_address_that_its_instance_leaves_and_no_later_one(ctx):
    define(ctx, **THREE)
    made, clean_up = evacuated(ctx)
    for network in ("dmz", "prod", "dmz"):
        update(ctx, made.uuid, networks=[network])
        confirm(ctx, made)

    assert used(ctx) == 1
    with pytest.raises(AddressTaken, match="old domain"):
        create(ctx, NAMING_FIRST)
    end(ctx, clean_up, OperationState.DONE)
    assert used(ctx) == 0


def test_domain_of_a_deleted_instance_holds_its_address_while_a_node_reports_it(db, ctx):
    """A removed node can return with such a domain."""
    define(ctx, **THREE)
    deleted = [created(ctx, PROD) for _ in range(2)]
    for made in deleted:
        remove(ctx, made)
    assert used(ctx) == 0
    successor = created(ctx, NAMING_FIRST)

    observed_domains.report(db, old_node(ctx), {made.uuid: "no_charge" for made in deleted})

    assert used(ctx) == 2
    [duplicate] = duplicate_addresses.known(db)
    assert {instance.uuid for instance in duplicate.instances} == {deleted[0].uuid, successor.uuid}
    assert "audit-domains" in duplicate.remedy
    observed_domains.report(db, old_node(ctx), {})
    assert used(ctx) == 1
    assert duplicate_addresses.recomputed(db) == []


def test_reported_address_of_a_lost_guest_outlasts_its_range(db, ctx):
    made = created(ctx)
    define(ctx, **THREE)
    report(ctx, made, addresses=("192.0.2.10",))
    fleet_setup.execute(db, "UPDATE instances SET state = 'lost', guest = JSON_REMOVE(guest, '$.addresses')")

    changes.delete(db, "prod", by=FLEET)
    define(ctx, **THREE)

    assert address_of(ctx, created(ctx, PROD)) == "192.0.2.11"


def test_replaced_address_stays_taken_until_the_old_domain_is_removed(db, ctx):
    define(ctx, **THREE)
    made, removal = evacuated(ctx)
    end(ctx, removal, OperationState.FAILED)

    update(ctx, made.uuid, fixed_addresses={"prod": {"addresses": ["192.0.2.50/24"]}})
    confirm(ctx, made)
    former_addresses.follow_boot(db, made.uuid, is_reboot=True)
    assert used(ctx) == 1

    retry(ctx, operations.get(db, removal), by=FLEET)
    end(ctx, removal, OperationState.DONE)
    confirm(ctx, made)
    assert used(ctx) == 0
