"""Only its namespaces come onto a restricted network, by whichever way."""

import pytest

from fleet.ledger.networks import changes
from fleet.ledger.nodes import abilities
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.errors import Forbidden, InvalidRequest
from fleet.model.request import InstanceRequest, Reason
from fleet.services.explaining.explain import explain, explain_again
from fleet.services.explaining.shape_capacity import capacity
from fleet.services.operations.creation import joining
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.operations.creation.fork import fork, fork_request
from fleet.services.operations.creation.wait_queue import WaitQueue
from fleet.services.operations.moves import moved_networks
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.ledger.network_setup import PROD, THREE, define, host, offer, remove, report, stored
from tests.support.services.placement_setup import context, create, created, node, overtaken, process, redirected
from tests.support.services.reschedule_setup import running

WAYS = {"name": PROD, "raw name": {"networks": ["lan"]}, "default": {}, "external": PROD | {"external": True}}
VLAN = {"networks": ["trunk-20"]}


@pytest.fixture
def ctx(db):
    ctx = context(db)
    for name in ("shop", "system"):
        namespaces.ensure(db, name)
    host(ctx, "a", "lan", "trunk-20", closed_networks=("trunk-20",))
    return ctx


def destinations(ctx, made, reason):
    return set(explain_again(ctx, made.uuid, reason).as_dict()["ranked"])


def networks_sent(ctx, made, to):
    (target,) = abilities.listing(ctx.database, [to])
    offered = moved_networks.offer_of(ctx.database, to)
    return list(moved_networks.endpoint_for(ctx.database, stored(ctx, made), target.endpoint, offered).networks)


@pytest.mark.parametrize("way", WAYS)
def test_other_namespace_is_refused_in_create_dry_run_and_count(ctx, way):
    define(ctx, namespaces=["shop"])

    for question in (explain, capacity):
        with pytest.raises(Forbidden):
            question(ctx, NAMESPACE, InstanceRequest(cpus=1, memory_mb=64, **WAYS[way]))
    with pytest.raises(Forbidden, match="not open to namespace tenant"):
        create(ctx, WAYS[way])
    assert stored(ctx, created(ctx, WAYS[way], "shop")).request["networks"] == ["lan"]


@pytest.mark.parametrize("way", ["raw name", "default"])
def test_restriction_after_the_decision_refuses(db, ctx, way):
    late = overtaken(ctx, lambda: define(process(db), namespaces=["shop"]))
    creates = [WaitingCreate(NAMESPACE, InstanceRequest(cpus=1, memory_mb=64, **WAYS[way]), by=FLEET)] * 2

    for alone in create_batch(late, creates):
        with pytest.raises(Forbidden):
            alone()
    assert not fleet_setup.charged_to(db)


def test_vlan_is_open_to_tenants_only_while_it_has_a_record(db, ctx):
    created(ctx, VLAN, "system")
    with pytest.raises(Forbidden):
        create(ctx, VLAN)
    define(process(db), on="trunk-20")
    created(ctx, VLAN)
    with pytest.raises(InvalidRequest, match="twice"):
        create(ctx, networks=["prod", "trunk-20"])
    changes.delete(db, "prod", by=FLEET)
    with pytest.raises(Forbidden):
        create(ctx, VLAN)


def test_plain_create_avoids_nodes_whose_default_is_restricted_even_while_it_is_down(ctx):
    host(ctx, "b", "nat")
    host(ctx, "c", "trunk-20", closed_networks=("trunk-20",), absent_default=("lan",))
    define(ctx, namespaces=["shop"])

    assert {created(ctx).node for _ in range(4)} == {"b"}
    assert redirected(ctx.database, ctx, created(ctx)) is None


def test_fork_waiting_create_and_unbegun_create_meet_a_later_restriction(db, ctx):
    source = running(ctx, {})
    large = created(ctx, cpus=900)
    waiting = created(ctx, cpus=900, wait_for_capacity_seconds=60)
    remove(ctx, large)
    unbegun = created(ctx)
    host(ctx, "b", "nat")
    fleet_setup.publish(db, "b", config=ctx.configuration(), cpus=1)
    define(process(db), namespaces=["shop"])

    WaitQueue(ctx).advance()

    assert stored(ctx, waiting).state == "pending"
    with pytest.raises(Forbidden, match="create an instance from it with --network"):
        fork(ctx, source.uuid, fork_request(stored(ctx, source)), force=True, by=FLEET)
    assert "not open" in joining.why_closed(ctx, stored(ctx, unbegun))


def test_create_before_the_first_report_of_its_node_gets_no_closed_vlan(db):
    ctx = context(db)
    node(db, ctx, "a")
    early = created(ctx, VLAN)
    offer(process(db), "a", "lan", "trunk-20", closed_networks=("trunk-20",))

    assert "not open" in joining.why_closed(ctx, stored(ctx, early))


@pytest.mark.parametrize("reason", [Reason.MIGRATE, Reason.EVACUATE])
@pytest.mark.parametrize("restricted", ["lan", "wan"], ids=["off it", "onto it"])
def test_no_move_takes_a_guest_off_or_onto_a_restricted_network(db, ctx, reason, restricted):
    guest = running(ctx, {})
    host(ctx, "same", "lan", features=())
    host(ctx, "other", "wan", "trunk-20")
    host(ctx, "both", "wan", "lan")
    assert destinations(ctx, guest, reason) == {"same", "other", "both"}
    assert networks_sent(ctx, guest, "other")[0] == "wan"

    define(ctx, on=restricted, namespaces=["shop"], **THREE)

    assert destinations(ctx, guest, reason) == {"same"}
    report(ctx, guest, networks=("lan",))
    assert destinations(ctx, guest, reason) == {"same", "both"}
    assert (networks_sent(ctx, guest, "other"), networks_sent(ctx, guest, "both")) == ([], ["lan"])
    assert moved_networks.of_new_domain(db, stored(ctx, guest), "both") == ("lan",)


@pytest.mark.parametrize(("offered", "expected"), [(("wan", "lan"), ("lan",)), (("wan",), ()), (("lan", "wan"), ())])
def test_evacuated_guest_keeps_its_network_if_the_next_node_has_it(db, ctx, offered, expected):
    guest = running(ctx, {})
    report(ctx, guest, networks=("lan",))
    host(ctx, "next", *offered)

    assert moved_networks.of_new_domain(db, stored(ctx, guest), "next") == expected


def test_misspelled_network_lists_those_that_the_namespace_may_join(ctx):
    define(ctx)

    assert create(ctx, networks=["pord"]).detail.endswith("there is: prod")


def test_full_range_sends_a_create_without_networks_to_another_first_network(ctx):
    host(ctx, "b", "dmz", "lan")
    define(ctx, **THREE)
    define(ctx, on="dmz", name="outer", subnet="198.51.100.0/24", range="198.51.100.10-198.51.100.11")
    for _ in range(3):
        created(ctx, PROD | {"placement": {"node": "b"}, "tags": ["db"]})
    away_from_b = {"affinity": {"prefer_without_tag": ["db"]}}
    request = InstanceRequest(cpus=1, memory_mb=64, **away_from_b)

    assert create(ctx, {"placement": {"node": "a"}}).code == "range_full"
    for _ in range(2):
        assert explain(ctx, NAMESPACE, request).as_dict()["ranked"] == ["b"]
        assert stored(ctx, created(ctx, away_from_b)).request["networks"] == ["dmz"]
    assert create(ctx, away_from_b).code == "range_full"
    assert explain(ctx, NAMESPACE, request).charged_to["refuses"]["code"] == "range_full"


def test_bridge_is_open_to_a_tenant_only_while_it_is_granted(db, ctx):
    offer(ctx, "a", "lan", closed_networks=("lan",))
    assert "networks" not in stored(ctx, created(ctx, {}, "system")).request
    for way in ("raw name", "default"):
        with pytest.raises(Forbidden, match="not open to namespace tenant"):
            create(ctx, WAYS[way])

    define(process(db), namespaces=[NAMESPACE])
    assert stored(ctx, created(ctx)).request["networks"] == ["lan"]

    changes.delete(db, "prod", by=FLEET)
    for way in ("raw name", "default"):
        with pytest.raises(Forbidden, match="not open to namespace tenant"):
            create(ctx, WAYS[way])


def test_create_without_networks_takes_the_first_that_it_may_join(db, ctx):
    def networks_of(namespace):
        return stored(ctx, created(ctx, {}, namespace)).request.get("networks")

    offer(ctx, "a", "lan", "dmz", "nat", closed_networks=("lan", "dmz"))
    assert [networks_of(name) for name in (NAMESPACE, "system")] == [["nat"], None]
    assert explain(ctx, NAMESPACE, InstanceRequest(cpus=1, memory_mb=64)).as_dict()["ranked"] == ["a"]

    define(process(db), on="dmz", name="outer", namespaces=[NAMESPACE])
    assert [networks_of(name) for name in (NAMESPACE, "shop")] == [["dmz"], ["nat"]]

    define(process(db))
    assert networks_of("shop") is None


def test_pinned_create_and_fork_take_the_network_of_their_own_node(ctx):
    offer(ctx, "a", "lan", "nat", closed_networks=("lan",))
    host(ctx, "b", "wide")

    source = running(ctx, {"placement": {"node": "b"}})
    copy = fork(ctx, source.uuid, fork_request(stored(ctx, source)), by=FLEET)

    assert ["networks" in stored(ctx, made).request for made in (source, copy)] == [False, False]
    assert stored(ctx, created(ctx, {"placement": {"node": "a"}})).request["networks"] == ["nat"]


@pytest.mark.parametrize("reason", [Reason.MIGRATE, Reason.EVACUATE])
def test_guest_keeps_a_bridge_that_has_been_closed_but_moves_onto_no_other(db, ctx, reason):
    guest = running(ctx, {})
    report(ctx, guest, networks=("lan",))
    offer(ctx, "a", "lan", closed_networks=("lan",))
    host(ctx, "same", "lan", closed_networks=("lan",))
    host(ctx, "second", "wan", "lan", closed_networks=("wan", "lan"))
    host(ctx, "other", "wan", closed_networks=("wan",))

    assert destinations(ctx, guest, reason) == {"same", "second"}
    assert [networks_sent(ctx, guest, to) for to in ("same", "second", "other")] == [["lan"], ["lan"], []]
    assert moved_networks.of_new_domain(db, stored(ctx, guest), "other") == ("lan",)
    with pytest.raises(Forbidden, match="a fork joins"):
        fork(ctx, guest.uuid, fork_request(stored(ctx, guest)), by=FLEET)
