"""No range hands out a guest's gateway or name server, and no guest gets another's floating address."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from fleet.ledger import updates
from fleet.ledger.checks import address_list, duplicate_addresses
from fleet.ledger.networks import address_dependencies, addresses, allocation, changes, records
from fleet.model.access.actor import FLEET
from fleet.model.errors import AddressTaken
from fleet.model.request import InstanceRequest
from fleet.services.explaining.explain import explain
from tests.servers import wait_until
from tests.support.databases.row_locks import lock_wait_seen
from tests.support.ledger import fleet_setup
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
    stored,
)
from tests.support.services.placement_setup import context, create, created, process, refused
from tests.support.services.update_setup import update

FLOATING = "192.0.2.250"
DMZ = {"subnet": "198.51.100.0/24", "range": "198.51.100.10-198.51.100.20"}


@pytest.fixture
def ctx(db):
    ctx = context(db)
    host(ctx, "a", "lan", "dmz")
    return ctx


def naming(address, network="lan", **servers):
    return {"networks": [network], "fixed_addresses": {network: {"addresses": [f"{address}/24"], **servers}}}


def change(ctx, name="prod", **fields):
    changes.update(ctx.database, name, fields, by=FLEET)
    ctx.configuration.forget()


def free(ctx):
    return allocation.room(ctx.database, records.on(ctx.database, "lan")).free


def with_floating(ctx, *floating):
    made = created(ctx, PROD)
    set_state(ctx, made, "running")
    update(ctx, made.uuid, floating_addresses={"prod": list(floating)})
    return made


@pytest.mark.parametrize(
    ("before", "after"),
    [({"gateway": "192.0.2.11"}, {"gateway": "192.0.2.1"}), ({"dns": ["192.0.2.11"]}, {"dns": ["192.0.2.2"]})],
    ids=["gateway", "name server"],
)
def test_former_server_stays_back_while_a_guest_has_it(ctx, before, after):
    define(ctx, **THREE | before)
    older = created(ctx, PROD)
    change(ctx, **after)

    assert address_of(ctx, created(ctx, PROD)) == "192.0.2.12"
    assert "still use 1 of them as a gateway or name server" in refused(create(ctx, PROD)).detail
    remove(ctx, older)
    assert {address_of(ctx, created(ctx, PROD)) for _ in range(2)} == {"192.0.2.10", "192.0.2.11"}


def test_server_is_free_once_the_guest_is_off_and_its_domain_lacks_it(db, ctx):
    define(ctx, **THREE | {"dns": ["192.0.2.11"]})
    made = created(ctx, PROD)
    change(ctx, dns=["192.0.2.2"])
    set_state(ctx, made, "stopped")
    confirm(ctx, made)
    assert free(ctx) == 1
    assert updates.follow_networks(db, stored(ctx, made))

    for state, left in (("running", 1), ("stopped", 2)):
        set_state(ctx, made, state)
        confirm(ctx, made)
        assert free(ctx) == left


@pytest.mark.parametrize("order", ["range first", "guest first", "range widened", "network made again"])
def test_named_servers_stay_back_whenever_the_range_comes(db, ctx, order):
    if order != "guest first":
        define(ctx, **THREE | ({"range": "192.0.2.12-192.0.2.12"} if order == "range widened" else {}))
    created(ctx, naming("192.0.2.50", gateways=["192.0.2.10"], dns=["192.0.2.11"]))
    if order == "network made again":
        changes.delete(db, "prod", by=FLEET)
    if order == "range widened":
        change(ctx, range=THREE["range"])
    elif order != "range first":
        define(ctx, **THREE)

    assert address_of(ctx, created(ctx, PROD)) == "192.0.2.12"
    assert refused(create(ctx, PROD)).code == "range_full"
    created(ctx, naming("192.0.2.11"))  # the admin builds the name server


def test_server_that_an_update_has_replaced_stays_back_when_its_network_gives_it_up(ctx):
    define(ctx, **THREE | {"dns": ["192.0.2.11"]})
    made = created(ctx, PROD)
    set_state(ctx, made, "stopped")
    update(ctx, made.uuid, networks=["dmz"])

    change(ctx, dns=["192.0.2.2"])

    assert free(ctx) == 1
    confirm(ctx, made)
    assert free(ctx) == 3


def test_name_server_of_another_network_outlasts_its_guest_and_its_record(db, ctx):
    define(ctx, **THREE | {"range": "192.0.2.10-192.0.2.10"})
    resolver = created(ctx, PROD)
    define(ctx, on="dmz", name="edge", dns=[address_of(ctx, resolver)], **DMZ)
    remove(ctx, resolver)
    addresses.remove_free(db)
    assert free(ctx) == 0

    client = created(ctx, networks=["edge"])
    change(ctx, "edge", dns=[])
    assert free(ctx) == 0
    remove(ctx, client)
    assert free(ctx) == 1


def test_server_of_an_isolated_network_with_the_same_subnet_takes_no_address(ctx):
    define(ctx, **THREE)
    define(ctx, on="dmz", name="twin", **THREE | {"dns": ["192.0.2.10"]})
    created(ctx, naming("192.0.2.50", "dmz", gateways=["192.0.2.11"], dns=["192.0.2.12"]))

    assert free(ctx) == 3


def test_rows_that_an_earlier_release_has_not_written_are_added(db, ctx):
    define(ctx, **THREE)
    define(ctx, on="dmz", name="edge", dns=["192.0.2.12"], **DMZ)
    for made in (with_floating(ctx, FLOATING), created(ctx, naming("192.0.2.50", dns=["192.0.2.11"]))):
        report(ctx, made, machine="q35", macs=())
    fleet_setup.execute(db, "DELETE FROM shared_addresses")
    assert free(ctx) == 2

    address_list.complete(db)
    address_dependencies.renew_networks(db)

    assert free(ctx) == 0
    with pytest.raises(AddressTaken, match="floating"):
        create(ctx, naming(FLOATING))


def test_floating_address_is_no_fixed_address_until_its_last_guest_has_lost_it(db, ctx):
    define(ctx, **THREE)
    first = with_floating(ctx, FLOATING)
    second = with_floating(ctx, FLOATING)
    joiner = created(ctx, networks=["dmz"])
    set_state(ctx, joiner, "stopped")
    fleet_setup.delete(db, first.uuid)

    with pytest.raises(AddressTaken, match=f"floating address of instance .*{second.uuid}"):
        create(ctx, naming(FLOATING))
    with pytest.raises(AddressTaken, match="floating"):
        explain(ctx, fleet_setup.NAMESPACE, InstanceRequest(cpus=1, memory_mb=64, **naming(FLOATING)))
    update(ctx, second.uuid, floating_addresses={"prod": []})
    with pytest.raises(AddressTaken, match="floating"):  # the filter on its node still passes it
        update(ctx, joiner.uuid, **naming(FLOATING))
    assert duplicate_addresses.recomputed(db) == []

    confirm(ctx, second)
    created(ctx, naming(FLOATING))
    with pytest.raises(AddressTaken, match="belongs to"):
        update(ctx, second.uuid, floating_addresses={"prod": [FLOATING]})


@pytest.mark.slow
def test_address_does_not_become_floating_and_fixed_at_once(maria, monkeypatch):
    ctx = context(maria)
    for name in ("a", "b"):
        host(ctx, name, "lan")
    define(ctx, **THREE)
    balancer = created(ctx, PROD, placement={"node": "a"})
    set_state(ctx, balancer, "running")
    has_checked = Event()
    share = addresses.share

    def share_late(*row):
        has_checked.set()
        wait_until(lambda: rival.done() or lock_wait_seen(maria), seconds=30, what="the create waits")
        share(*row)

    def name_it():
        assert has_checked.wait(30)
        return create(process(maria), naming(FLOATING), placement={"node": "b"})

    monkeypatch.setattr(addresses, "share", share_late)
    with ThreadPoolExecutor(1) as pool:
        rival = pool.submit(name_it)
        update(ctx, balancer.uuid, floating_addresses={"prod": [FLOATING]})
        with pytest.raises(AddressTaken, match="floating"):
            rival.result()
