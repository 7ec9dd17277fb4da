"""Which IPv6 addresses a node learns from the answer to its report."""

from dataclasses import replace

import pytest

from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.access.permissions import Permission
from fleet.model.instances.update import InstanceUpdate
from fleet.queue.jobs import NOTICE
from fleet.services.base.calls import NodeScope
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.engine.begin import lease_and_begin
from fleet.services.operations.node import node_report
from tests.support.ledger.network_setup import address_of, define, host, offer, remove, report, set_state, stored
from tests.support.services.placement_setup import context, created

FIXED = "2001:db8::5"
RANGE = {"subnet": "2001:db8::/64", "range": "2001:db8::50-2001:db8::ff"}


@pytest.fixture
def ctx(db):
    ctx = context(db)
    namespaces.ensure(db, "system")
    for name in ("a", "b"):
        host(ctx, name, "lan", "old")
    host(ctx, "elsewhere", "dmz")
    return ctx


def on(node, network="lan", *addresses):
    fixed = {"fixed_addresses": {network: {"addresses": list(addresses)}}} if addresses else {}
    return {"placement": {"node": node}, "networks": [network], **fixed}


def learnt_by(ctx, node):
    return NodeScope(ctx.database, ctx).call(node_report.report, node, "", None).assigned_ipv6


def test_each_node_of_the_network_learns_a_fixed_address_while_its_guest_exists(ctx):
    owner = created(ctx, on("a", "lan", f"{FIXED}/64", "192.0.2.5/24"), "system")

    assert [learnt_by(ctx, node) for node in ("a", "b", "elsewhere")] == [{"lan": [FIXED]}, {"lan": [FIXED]}, {}]

    remove(ctx, owner)
    assert learnt_by(ctx, "b") == {}


@pytest.mark.parametrize("network", ["lan", "old"])
def test_only_a_node_with_a_guest_under_the_basic_filter_learns_those_of_a_range(ctx, network):
    created(ctx, on("b", network))
    define(ctx, **RANGE)
    owner = created(ctx, on("a"))
    offer(ctx, "b", "lan", "old", same_bridge=("lan,old",) if network == "old" else ())

    assert learnt_by(ctx, "b") == {"lan": [address_of(ctx, owner)]}
    assert learnt_by(ctx, "a") == {}


def test_floating_address_counts_and_one_that_a_guest_has_only_reported_does_not(ctx):
    older = created(ctx, on("b"))
    define(ctx, **RANGE)
    owner = created(ctx, on("a"))
    for made in (older, owner):
        set_state(ctx, made, "running")
    report(ctx, older, addresses=("2001:db8::60",))
    update_instance(
        ctx,
        owner.uuid,
        None,
        InstanceUpdate(floating_addresses={"lan": [FIXED]}),
        permissions=[Permission.CHOOSE_ADDRESSES],
        by=FLEET,
    )

    assert learnt_by(ctx, "b") == {"lan": sorted([FIXED, address_of(ctx, owner)])}


def test_named_address_is_announced_to_the_nodes_of_its_network(ctx):
    def notified():
        node_ids = sorted(wake_up.node_id for wake_up in wake_ups if wake_up.operation_uuid == NOTICE)
        wake_ups.clear()
        return node_ids

    def begun(body):
        made = created(ctx, body, "system")
        scope = NodeScope(ctx.database, ctx)
        scope.call(lease_and_begin, made.operation_id, owner="worker", seconds=60, node=made.node, room=None)
        return made

    wake_ups = []
    ctx = replace(ctx, wake=wake_ups.append)
    without_ipv6 = begun(on("a", "lan", "192.0.2.5/24"))
    assert notified() == []

    owner = begun(on("b", "lan", f"{FIXED}/64"))
    node_ids = sorted(stored(ctx, made).node_id for made in (without_ipv6, owner))
    assert notified() == node_ids

    set_state(ctx, owner, "stopped")
    change = InstanceUpdate(networks=["lan"], fixed_addresses={"lan": {"addresses": ["2001:db8::6/64"]}})
    update_instance(ctx, owner.uuid, None, change, permissions=[Permission.CHOOSE_ADDRESSES], by=FLEET)
    assert notified() == node_ids
    assert learnt_by(ctx, "a") == {"lan": ["2001:db8::6"]}
