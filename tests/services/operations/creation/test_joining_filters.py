"""Which new interfaces get the basic filter."""

import pytest
from pydantic import ValidationError

from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.networks.interfaces import interfaces_of
from fleet.model.request import InstanceRequest, Reason
from fleet.services.explaining.explain import explain_again
from fleet.services.operations.creation.fork import fork, fork_request
from fleet.services.operations.creation.wait_queue import WaitQueue
from tests.support.ledger.network_setup import define, host, offer, remove, stored
from tests.support.services.placement_setup import context, create, created, process, refused
from tests.support.services.reschedule_setup import running


@pytest.fixture
def ctx(db):
    ctx = context(db)
    namespaces.ensure(db, "system")
    host(ctx, "a", "nat", "lan", "out", user_networks=("out",))
    return ctx


def filters(ctx, made):
    return [interface.basic_filter for interface in interfaces_of(made.uuid, stored(ctx, made).request)]


def test_tenant_gets_it_except_on_a_user_network_and_cannot_say_otherwise(ctx):
    plain = created(ctx)

    assert filters(ctx, plain) == [True]
    assert "interfaces" not in stored(ctx, plain).request  # or else each boot would rewrite the guest's settings
    assert filters(ctx, created(ctx, networks=["out", "lan"], basic_filters=[])) == [False, True]
    assert filters(ctx, created(ctx, {}, "system")) == [False]
    with pytest.raises(ValidationError, match="only fleet sets this field"):
        InstanceRequest(cpus=1, memory_mb=64, basic_filters=[1])


def test_record_at_the_admission_says_whether_the_filter_is_off(db, ctx):
    large = created(ctx, cpus=900)
    waiting = created(ctx, cpus=900, wait_for_capacity_seconds=60)
    remove(ctx, large)
    define(process(db), on="nat", filter=False)

    assert filters(ctx, created(ctx, networks=["nat", "lan"])) == [False, True]
    WaitQueue(ctx).advance()
    assert (stored(ctx, waiting).state, filters(ctx, waiting)) == ("creating", [False])


def test_create_that_has_waited_without_it_gets_it_at_its_admission(ctx):
    offer(ctx, "a", "nat", user_networks=("nat",))
    large = created(ctx, cpus=900)
    waiting = created(ctx, cpus=900, wait_for_capacity_seconds=60)
    assert "basic_filters" not in stored(ctx, waiting).request  # as 0.5.0 has stored every request
    remove(ctx, large)
    offer(ctx, "a", "nat")

    WaitQueue(ctx).advance()

    assert (stored(ctx, waiting).state, filters(ctx, waiting)) == ("creating", [True])


def test_fork_of_an_unfiltered_guest_gets_it(ctx):
    offer(ctx, "a", "nat", user_networks=("nat",))
    source = running(ctx, {})
    offer(ctx, "a", "nat")

    copy = fork(ctx, source.uuid, fork_request(stored(ctx, source)), by=FLEET)

    assert (filters(ctx, source), filters(ctx, copy)) == ([False], [True])


def test_node_that_cannot_filter_gets_no_such_guest(ctx):
    guest = running(ctx, {})
    offer(ctx, "a", "nat", unfilterable_networks=("nat",))
    assert refused(create(ctx)).counts == {"network_access": {"cannot_filter": 1}}
    created(ctx, {}, "system")

    host(ctx, "able", "nat")
    host(ctx, "unable", "nat", unfilterable_networks=("nat",))
    host(ctx, "user", "nat", user_networks=("nat",), features=())
    assert set(explain_again(ctx, guest.uuid, Reason.MIGRATE).as_dict()["ranked"]) == {"able", "user"}

    offer(ctx, "able", "nat", unfilterable_networks=("nat",))
    define(ctx, on="nat", filter=False)
    assert created(ctx, {"placement": {"node": "unable"}}).node == "unable"
