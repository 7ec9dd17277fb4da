"""A tenant with a quota, ceilings and a network, whose guests use groups, rescues and root disks in other pools."""

from decimal import Decimal

from fleet.ledger.nodes import samples
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.nodes.sample import SampleIn
from tests.compat.scenario.driver import SMALL, Scenario
from tests.compat.scenario.equipment import POOLS
from tests.support.api.served import METRICS

LABELS = {"own": "shop"}
NETWORK = {"subnet": "10.20.0.0/24", "gateway": "10.20.0.1", "dns": ["10.20.0.2"], "range": "10.20.0.10-10.20.0.50"}
RBD_POOL = {
    "storage": "rbd-1",
    "total_gb": 900,
    "free_gb": 900,
    "foreign_gb": 0,
    "identity": "fsid/1/id",
    "client_addresses": ["192.0.2.1"],
}


def add_nodes(scenario: Scenario) -> None:
    for name in ("shop-a", "shop-b"):
        scenario.add_measured_node(name, LABELS, storage_pools=POOLS)


def add_shop(scenario: Scenario) -> None:
    """A worker must be running."""
    shop = scenario.served.namespace("shop")
    scenario.ask("PUT", "/auth/namespaces/shop/quota", {"limit_instances": 6, "limit_resources": {"gpus": 1}})
    scenario.ask("PATCH", "/auth/namespaces/shop/ceilings", {"disk_iops": 500})
    scenario.ask("POST", "/networks", {"name": "shop", "node_network": "trunk-20", "namespaces": ["shop"], **NETWORK})
    member = {"name": "replica", **SMALL, "placement": {"labels": LABELS}, "networks": ["shop"]}
    scenario.ask("POST", "/instances/batch", {"instance": member, "count": 2, "apart": "node"}, shop)
    for name in ("in-rescue", "to-rescue"):
        scenario.finish(scenario.create(name, shop, placement={"node": "shop-a"}, shutdown_seconds=300))
        scenario.finish(scenario.act(name, "stop"))
    scenario.finish(scenario.act("in-rescue", "rescue", image="kept"))
    scenario.update("to-rescue", networks=["shop"], network_rate_mb=10)
    scenario.update("replica-1", floating_addresses={"shop": ["10.20.0.250"]})
    scenario.finish(scenario.create("root-moving", shop, placement={"node": "shop-b"}, pool="ceph"))
    scenario.snapshot("root-moving", "of-other-pool")
    scenario.finish(scenario.act("root-moving", "disks/root/move", pool="default"))


def add_rbd_node(scenario: Scenario) -> None:
    """No simulated node has an RBD pool, so this stores the sample that a real one would send."""
    scenario.ask("POST", "/nodes", {"name": "with-rbd", "backend": "simulated"})
    metrics = {**METRICS, "storage_pools": {"vms": RBD_POOL}}
    sample = SampleIn(node_name="with-rbd", metrics=metrics, age_seconds=Decimal(0), healthy=True)
    samples.publish(scenario.database, [sample], cluster_config.load(scenario.database))


def leave_operations(scenario: Scenario) -> None:
    scenario.act("root-moving", "disks/root/move", pool="bulk")
    scenario.crash("shop-b", "worker_after_hypervisor_move_disk")
    scenario.act("to-rescue", "rescue", image="kept")
    scenario.create("in-rbd", placement={"node": "with-rbd"}, pool="vms")
