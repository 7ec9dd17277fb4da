from fleet.services.upgrade_steps import networks
from tests.support.ledger.network_setup import THREE, define, host
from tests.support.services.placement_setup import context


def test_fleet_without_tenants_has_no_step(db):
    assert networks.steps(db) == []


def test_steps_name_the_grants_and_the_bridges_without_one(db):
    ctx = context(db)
    bridges = ("lan", "dmz", "spare", "vlan")
    host(ctx, "a", *bridges, "nat", closed_networks=bridges)
    define(ctx, name="lan", namespaces=["shop", "system"])
    define(ctx, on="dmz", name="dmz")
    define(ctx, on="vlan", **THREE)

    granted, closed, filtered = networks.steps(db)

    assert granted.endswith(": dmz to all namespaces; lan to shop, system.")
    assert closed.startswith("These networks are closed to tenants: spare. ")
    assert "--filter NETWORK=off" in filtered
