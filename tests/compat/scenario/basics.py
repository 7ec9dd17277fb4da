"""Nodes, namespaces, images and ordinary instances, in all their states."""

from collections.abc import Mapping
from typing import Any

from tests.compat.scenario.driver import DAY_SECONDS, DEAD_SECONDS, SMALL, WORKING, Scenario
from tests.support.api.served import METRICS, As

TEN_YEARS_SECONDS = 3650 * DAY_SECONDS
A100 = "NVIDIA A100-SXM4-40GB"
APART = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}, "within": "rack"}
IN_A_RACK = {"any_of": [{"resource": "metal_server", "operator": "has", "tags": {"rack": rack}} for rack in "ab"]}
CHOSEN_SECRET = "a secret that its owner chose"


def add_nodes(scenario: Scenario) -> None:
    """Register nodes of every backend, with samples, GPUs and pools, and end some of them."""
    cards = [
        {"uuid": "GPU-1", "model": A100, "memory_mb": 40960, "pci_bus_id": "0000:3b:00.0", "iommu_group": 42},
        {"uuid": "GPU-2", "model": A100},
        {"uuid": "GPU-3", "model": A100, "mig_capable": True, "mig_mode": True},
    ]
    slices = [{"uuid": f"MIG-{n}", "profile": "1g.10gb", "kind": A100, "parent_gpu_uuid": "GPU-3"} for n in (1, 2)]
    nodes: Mapping[str, tuple[dict[str, Any], dict[str, Any]]] = {
        "sim-a": (
            {
                "labels": {"pool": "working", "rack": "a", "disk": "nvme"},
                "region": "eu",
                "arch": "amd64",
                "max_instances": 50,
            },
            {},
        ),
        "sim-b": ({"labels": {"pool": "working", "rack": "b"}}, {}),
        "sim-sleepy": ({"sleepy_pool": True, "arch": "arm64"}, {}),
        "cordoned": ({"labels": {"rack": "c"}}, {}),
        "missing": ({}, {"age_seconds": DEAD_SECONDS}),
        "faulty": ({}, {"healthy": False, "health_detail": {"write": "I/O error"}}),
        "removed": ({}, {}),
        "refusing": ({}, {}),
        "silent": ({}, {}),
        "libvirt": ({"backend": "libvirt"}, {"gpus": cards, "mig_instances": slices}),
        "qemu": ({"backend": "qemu", "gpu_kind": "A100", "gpu_count": 4, "mig_profiles": {"1g.10gb": 7}}, {}),
        "firecracker": ({"backend": "firecracker"}, {"failed": {"disk_busy_ms_per_second": "no such device"}}),
    }
    for name, (declared, sample) in nodes.items():
        scenario.ask("POST", "/nodes", {"name": name, "backend": "simulated", **declared})
        scenario.publish(name, {"metrics": METRICS, **sample})
    scenario.ask("POST", "/nodes", {"name": "new", "backend": "simulated"})
    scenario.remove_node("removed")
    scenario.ask("PUT", "/nodes/sim-b", {"label_changes": {"disk": "ssd"}})
    scenario.secrets["node sim-a"] = scenario.ask("POST", "/nodes/sim-a/token")["token"]


def add_namespaces(scenario: Scenario) -> As:
    """Make namespaces, keys and claims in every state; return a caller of `tenant`."""
    for name in ("tenant", "claimless", "former", "lasting", "deleted"):
        scenario.ask("POST", "/auth/namespaces", {"name": name})
    scenario.ask("DELETE", "/auth/namespaces/deleted")
    keys = "/auth/namespaces/tenant/keys"
    for name in ("plain", "rotated"):
        scenario.secrets[f"tenant {name}"] = scenario.ask("POST", keys, {"name": name})["key"]
    scenario.secrets["tenant before rotation"] = scenario.secrets["tenant rotated"]
    rotated = scenario.ask("POST", f"{keys}/rotated/rotate", {"grace_seconds": 30 * DAY_SECONDS})
    scenario.secrets["tenant rotated"] = rotated["key"]
    scenario.secrets["tenant expired"] = scenario.ask("POST", keys, {"name": "expired", "expires_in_seconds": 1})["key"]
    scenario.secrets["tenant read-only"] = scenario.ask("POST", keys, {"name": "reader", "read_only": True})["key"]
    scenario.secrets["tenant chosen"] = CHOSEN_SECRET
    scenario.ask("POST", f"/sf{keys}", {"key_name": "chosen", "key": CHOSEN_SECRET})
    limits = {"limit_cpus": 8, "limit_memory_mb": 8192, "limit_disk_gb": 40}
    for name, seconds in (("tenant", TEN_YEARS_SECONDS), ("former", 1), ("lasting", None)):
        scenario.ask("POST", f"/auth/namespaces/{name}/claims", {**limits, "expires_in_seconds": seconds})
    return As.login(scenario.served.url, "tenant", scenario.secrets["tenant plain"])


def add_instances(scenario: Scenario, tenant: As) -> None:
    """Make instances in every state that has a route, and refusals."""
    web = {
        "tags": {"role": "web", "batch": ""},
        "image": "debian:12",
        "metadata": {"owner": "somebody", "affinity": {"prefer_without_tag": ["role=web"]}},
    }
    body = {"name": "web-1", **SMALL, "placement": WORKING, **web}
    first = scenario.ask("POST", "/instances", body, tenant, Idempotency_Key="create-web-1")
    assert first == scenario.ask("POST", "/instances", body, tenant, Idempotency_Key="create-web-1")
    scenario.create("web-2", tenant, **web, strategy="binpack", placement={"labels": {"disk": "nvme"}})
    database = {"tags": {"role": "db"}, "placement_rules": [APART, IN_A_RACK]}
    for name in ("db-1", "db-2"):
        scenario.create(name, tenant, **database, affinity={"prefer_with_tag": ["role=web"]})
    to_delete = scenario.create("deleted", tenant)
    scenario.create("deleting", tenant)
    scenario.create("sleepy", sleep_after_idle_seconds=600, placement={"node": "sim-sleepy"})
    scenario.create("on-cordoned", placement={"node": "cordoned"})
    scenario.create("refused", placement={"node": "refusing"})
    scenario.create("silent", placement={"node": "silent"})
    for name, node, asked in (
        ("cards", "libvirt", {"gpus": 2, "gpu_kind": "a100"}),
        ("slice", "libvirt", {"gpus": 1, "gpu_profile": "1g.10gb", "external": True}),
        ("pool", "qemu", {"gpus": 2}),
        ("pool-slice", "qemu", {"gpus": 3, "gpu_profile": "1g.10gb"}),
        ("micro", "firecracker", {}),
    ):
        scenario.create(name, placement={"node": node}, **asked)
    cancelled = scenario.create("cancelled")
    scenario.ask("POST", f"/operations/{cancelled['operation_id']}/cancel")
    for impossible in ({"cpus": 5000}, {**database, "region": "eu"}, {"placement": {"labels": {"rack": "z"}}}):
        assert not tenant.post("/instances", {"name": "no-room", **SMALL, **impossible}).is_success
    scenario.settle()
    scenario.ask("DELETE", f"/instances/{to_delete['uuid']}", caller=tenant)
    scenario.settle()


def add_images(scenario: Scenario) -> None:
    """Add two images, each with an instance, and remove one of them."""
    for name in ("kept", "removed"):
        file = scenario.served.folder / f"{name}.raw"
        file.write_bytes((name.encode().ljust(510, b"\0") + b"\x55\xaa").ljust(2**20, b"\0"))
        scenario.ask("POST", "/images", {"name": name, "path": str(file)})
        scenario.create(f"of-{name}-image", image=name)
    scenario.ask("DELETE", "/images/removed")


def add_guest_options(scenario: Scenario, tenant: As) -> None:
    """Make instances with fixed addresses, with UEFI and through `/sf`, and update one in place."""
    lan = {
        "addresses": ["192.0.2.50/24", "2001:db8::50/64"],
        "gateways": ["192.0.2.1"],
        "dns": ["192.0.2.53"],
        "search": ["example.org"],
        "mac": "02:00:00:12:34:56",
    }
    scenario.create("addressed", networks=["lan"], fixed_addresses={"lan": lan}, unique_name=True)
    scenario.ask(
        "POST", "/images", {"name": "uefi", "path": str(scenario.served.folder / "kept.raw"), "firmware": "uefi"}
    )
    scenario.create("of-uefi-image", image="uefi", strategy="keep-room", restart="on-failure")
    translated = {
        "name": "through-sf",
        "cpus": 1,
        "memory": 512,
        "disk": [{"size": 1, "base": "kept", "type": "disk"}],
        "placed_on": "sim-a",
        "metadata": {"tags": ["role=cache"]},
    }
    scenario.ask("POST", "/sf/instances", translated)
    two_disks = [{"size": 1, "base": "kept", "type": "disk"}, {"size": 2, "type": "disk"}]
    scenario.ask("POST", "/sf/instances", {**translated, "name": "disks-through-sf", "disk": two_disks})
    scenario.create("before-update", tenant, tags={"role": "old"})
    scenario.settle()
    scenario.update("before-update", name="updated", tags={"role": None, "tier": "1"}, protected=True)
    scenario.update("updated", metadata={"owner": "somebody"}, placement_rules=[IN_A_RACK], restart="on-failure")
