"""Custom resources, cores, huge pages, devices, storage pools and data disks, and the quotas on them."""

from tests.compat.scenario.driver import Scenario
from tests.support.api.served import As

POOLS = {"bulk": {"size_gb": 500}, "ceph": {"size_gb": 2000, "storage": "ceph-1"}}
HARDWARE = {
    "cpu_threads": 32,
    "cpu_cores": 16,
    "cells": 2,
    "dedicated_cpus": "5-7,13-15,21-23,29-31",
    "huge_pages": {"2M": 1024, "1G": 2},
    "virtual_functions": {"nic": 4},
}
DISKS = [
    {"name": "data", "size_gb": 2, "pool": "bulk"},
    {"name": "shared", "size_gb": 3, "pool": "ceph"},
    {"name": "scratch", "size_gb": 4, "snapshot": False},
]
ON_OWN_NODE = ("disk-growing", "disk-removing", "disk-released")
"""Instances with a node of the same name, whose worker will die in a change of their disks."""
ON_EQUIPPED = {"node": "equipped"}
MOVABLE = {"labels": {"own": "equipped"}}


def add_equipped_node(scenario: Scenario, name: str, labels: dict[str, str]) -> None:
    scenario.add_measured_node(name, labels, **HARDWARE, storage_pools=POOLS)
    scenario.ask("PUT", f"/nodes/{name}", {"custom_resources": {"licence": 6}})


def add_nodes(scenario: Scenario) -> None:
    """Register nodes that offer each sort of resource, and some whose storage is offline."""
    add_equipped_node(scenario, "equipped", {})
    add_equipped_node(scenario, "equipped-from", {"own": "equipped"})
    scenario.add_measured_node("salvaged-from", {"own": "salvaged"}, storage_pools=POOLS)
    for name in ON_OWN_NODE:
        scenario.add_measured_node(name, {}, storage_pools=POOLS)
    scenario.add_measured_node("pool-offline", {}, storage_pools={"bulk": {"size_gb": 500, "offline": "not mounted"}})
    scenario.add_node("storage-offline", {}, {"storage_offline": "the storage does not answer"})
    # This node declares one count in its own file, and gets the other from the admin.
    scenario.add_node("counting", {}, {"custom_resources": {"dongle": 2}}, custom_resources={"seat": 3})


def add_destinations(scenario: Scenario) -> None:
    """They come after the instances, which could otherwise be placed there."""
    add_equipped_node(scenario, "equipped-to", {"own": "equipped"})
    scenario.add_measured_node("salvaged-to", {"own": "salvaged"}, storage_pools=POOLS)


def add_quotas(scenario: Scenario) -> As:
    """Return a caller of the namespace `lab`, whose claim has a quota of each sort."""
    lab = scenario.served.namespace("lab")
    quotas = {"gpus": 1, "dedicated-cpus": 12, "huge-pages-mb": 4096, "nic": 4, "licence": 8, "pool/bulk": 50}
    limits = {"limit_cpus": 24, "limit_memory_mb": 16384, "limit_disk_gb": 100, "limit_resources": quotas}
    scenario.ask("POST", "/auth/namespaces/lab/claims", {**limits, "expires_in_seconds": None})
    return lab


def add_hardware(scenario: Scenario, lab: As) -> None:
    """Make instances that hold each sort of resource. A worker must be running."""
    created = [
        # Three vCPUs hold two whole cores, so one thread is spare.
        scenario.create("dedicated", lab, placement=ON_EQUIPPED, cpus=3, dedicated=True, custom_resources={"nic": 1}),
        scenario.create("large-pages", lab, placement=ON_EQUIPPED, memory_mb=1024, huge_pages_mb=1024),
        scenario.create("to-refit", lab, placement=ON_EQUIPPED, cpus=2, custom_resources={"licence": 1}),
        scenario.create("counted", lab, placement={"node": "counting"}, custom_resources={"dongle": 1, "seat": 2}),
        scenario.create(
            "moving-cores",
            lab,
            placement=MOVABLE,
            cpus=2,
            dedicated=True,
            huge_pages_mb=2,
            custom_resources={"licence": 3},
        ),
        scenario.create("moving-devices", lab, placement=MOVABLE, custom_resources={"nic": 2}),
    ]
    for accepted in created:
        scenario.finish(accepted)
    scenario.finish(scenario.act("moving-devices", "stop"))
    # A resource that is withdrawn while an instance holds it keeps its row.
    scenario.ask("PUT", "/nodes/counting", {"custom_resources": {"seat": None}})


def add_data_disks(scenario: Scenario, lab: As) -> None:
    """Make instances with disks in each sort of pool, change them, and take snapshots. A worker must be running."""
    shared_scratch = {"name": "shared-scratch", "size_gb": 5, "pool": "ceph", "snapshot": False}
    created = [
        *(scenario.create(name, placement={"node": name}, data_disks=DISKS) for name in ON_OWN_NODE),
        *(
            scenario.create(name, placement=ON_EQUIPPED, data_disks=DISKS)
            for name in ("disks-changed", "disk-adding", "disks-to-restore")
        ),
        scenario.create("moving-disks", lab, placement=MOVABLE, data_disks=DISKS),
        scenario.create("salvaged", placement={"labels": {"own": "salvaged"}}, data_disks=[*DISKS, shared_scratch]),
    ]
    for accepted in created:
        scenario.finish(accepted)
    for name in ("disks-changed", "disks-to-restore", "salvaged"):
        scenario.snapshot(name, f"of-{name}")
    scenario.finish(scenario.create("of-disks", placement=ON_EQUIPPED, snapshot="of-disks-changed"))
    scenario.finish(scenario.act("disks-changed", "disks", name="added", size_gb=6, pool="bulk"))
    scenario.finish(scenario.ask("PATCH", scenario.disk_path("disks-changed", "shared"), {"size_gb": 8}))
    scenario.ask("PATCH", scenario.disk_path("disks-changed", "data"), {"snapshot": False})
    scenario.finish(scenario.ask("DELETE", scenario.disk_path("disks-changed", "scratch")))
    scenario.finish(scenario.act("disks-changed", "fork", name="fork-with-disks"))
    # The restore and the evacuation that stay open must bring these disks back.
    for name in ("disks-to-restore", "salvaged"):
        scenario.finish(scenario.ask("DELETE", scenario.disk_path(name, "data")))
    scenario.finish(scenario.act("disks-to-restore", "stop"))
