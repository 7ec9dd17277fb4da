"""A second name of a bridge is no way round its cluster network, whichever of the two came first."""

import pytest

from fleet.ledger.networks import changes, records
from fleet.ledger.nodes import samples
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict, Forbidden
from fleet.model.nodes.sample import SampleIn
from fleet.model.request import Reason
from fleet.services.access import networks
from fleet.services.access.authentication import Caller
from fleet.services.explaining.explain import explain_again
from fleet.services.monitoring import attention
from fleet.services.monitoring.metrics import Gauges
from fleet.services.operations.creation import joining
from fleet.services.operations.creation.fork import fork, fork_request
from tests.support.ledger import fleet_setup
from tests.support.ledger.network_setup import PROD, THREE, define, host, offer, stored
from tests.support.services.placement_setup import context, create, created
from tests.support.services.reschedule_setup import assert_replays, running

OLD = {"networks": ["old"]}
SHOP = {"namespaces": ["shop"]}
ONE_BRIDGE = {"same_bridge": ("lan,old",)}
GUARDS = pytest.mark.parametrize("guard", [SHOP, THREE], ids=["namespaces", "range"])


@pytest.fixture
def ctx(db):
    ctx = context(db)
    for name in ("shop", "system"):
        namespaces.ensure(db, name)
    host(ctx, "a", "old", "lan")
    return ctx


@GUARDS
def test_bridge_with_two_names_cannot_be_restricted(db, ctx, guard):
    offer(ctx, "a", "old", "lan", **ONE_BRIDGE)

    with pytest.raises(Conflict, match="lan and old are the same bridge on a, so network prod cannot restrict it"):
        define(ctx, **guard)
    assert records.load(db) == {}
    unguarded = define(ctx)
    with pytest.raises(Conflict, match="same bridge"):
        changes.update(db, "prod", guard, by=FLEET)
    assert records.on(db, "lan") == unguarded
    created(ctx, OLD)


@GUARDS
def test_nobody_joins_under_a_name_that_comes_later(db, ctx, guard):
    source = running(ctx, OLD)
    unbegun = created(ctx, OLD)
    define(ctx, **guard)

    offer(ctx, "a", "old", "lan", **ONE_BRIDGE)

    for body in (OLD, {}):
        for namespace in ("tenant", "shop"):
            with pytest.raises(Forbidden, match="old is a second name"):
                create(ctx, body, namespace)
    with pytest.raises(Forbidden, match="old is a second name"):
        fork(ctx, source.uuid, fork_request(stored(ctx, source)), force=True, by=FLEET)
    assert "old is a second name" in joining.why_closed(ctx, stored(ctx, unbegun))
    with pytest.raises(Conflict, match="which network prod restricts"):
        define(ctx, on="old", name="open")
    created(ctx, PROD, "shop")
    changes.update(db, "prod", {"namespaces": ["shop", "system"]}, by=FLEET)


def test_admin_hears_of_the_name_once(db, ctx):
    define(ctx, **SHOP)

    offer(ctx, "a", "old", "lan", **ONE_BRIDGE)
    offer(ctx, "a", "old", "lan", "dmz", **ONE_BRIDGE)

    assert len(fleet_setup.rows(db, "SELECT id FROM events WHERE message LIKE 'node has a second name%'")) == 1
    (warning,) = networks.get(ctx, Caller(namespace="system"), "prod").warnings
    assert warning.startswith("lan and old are the same bridge on a;")


@GUARDS
def test_network_on_the_second_name_cannot_become_guarded(db, ctx, guard):
    unguarded = define(ctx, on="old", name="open")
    define(ctx, **SHOP)
    offer(ctx, "a", "old", "lan", **ONE_BRIDGE)

    with pytest.raises(Conflict, match="old and lan are the same bridge on a, which network prod restricts"):
        changes.update(db, "open", guard, by=FLEET)

    assert records.on(db, "old") == unguarded


def test_name_needs_attention_while_its_bridge_is_restricted(db, ctx):
    def problems_after_sample(**metrics):
        samples.publish(db, [SampleIn("a", {"is_hypervisor": True, **metrics})], ctx.configuration())
        return [node.problem for node in attention.read(db, None).broken_networks.items]

    define(ctx, **SHOP)
    offer(ctx, "a", "old", "lan", **ONE_BRIDGE)

    [problem] = problems_after_sample()
    assert problem.startswith("lan and old are the same bridge, which network prod restricts; keep only one")
    assert b'node_network_broken{node="a"} 1.0' in b"".join(Gauges(db).exposition())
    assert problems_after_sample(network_problem="NAT is lost") == [f"NAT is lost; {problem}"]

    offer(ctx, "a", "lan")
    assert problems_after_sample() == []
    offer(ctx, "a", "old", "lan", **ONE_BRIDGE)
    changes.update(db, "prod", {"namespaces": []}, by=FLEET)
    assert problems_after_sample() == []


def test_two_guarded_names_admit_only_what_both_admit(ctx):
    define(ctx, **SHOP)
    define(ctx, on="old", name="wide", **THREE)
    offer(ctx, "a", "old", "lan", **ONE_BRIDGE)

    created(ctx, OLD, "shop")
    with pytest.raises(Forbidden, match="second name"):
        create(ctx, OLD)


def test_neither_create_nor_move_takes_a_guest_to_a_node_with_the_second_name(ctx):
    guest = running(ctx, OLD)
    define(ctx, **SHOP)
    host(ctx, "b", "old", "lan", **ONE_BRIDGE)
    host(ctx, "c", "old", "lan")

    def destinations():
        return set(explain_again(ctx, guest.uuid, Reason.MIGRATE).as_dict()["ranked"])

    made = [created(ctx, OLD) for _ in range(4)]
    assert "b" not in {one.node for one in made}
    assert_replays(ctx, made[0].decision_id)
    assert destinations() == {"c"}
    offer(ctx, "a", "old", "lan", **ONE_BRIDGE)
    assert destinations() == {"b", "c"}
