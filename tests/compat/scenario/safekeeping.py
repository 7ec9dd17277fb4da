"""A tenant whose guests use a chain of snapshots, a policy, an ISO, chosen hardware and two subnets."""

from pathlib import Path

from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.hypervisor.simulated.disks import SimulatedDisk
from fleet.hypervisor.simulated.driver import simulated_hypervisor
from tests.compat.scenario.driver import DAY_SECONDS, Scenario, wait_for
from tests.compat.scenario.snapshots import make_due
from tests.support.api.served import As
from tests.support.ledger.fleet_setup import rows
from tests.support.storage.iso_files import iso

NODE = "vault"
ON_NODE = {"node": NODE}
NETWORK = {
    "subnet": "10.30.0.0/24",
    "gateway": "10.30.0.1",
    "range": "10.30.0.10-10.30.0.50",
    "exclude": ["10.30.0.10"],
    "second_subnet": "2001:db8:30::/64",
    "second_gateway": "2001:db8:30::1",
    "second_range": "2001:db8:30::10-2001:db8:30::50",
}
HARDWARE = {"os": "windows", "clock": "Europe/Berlin", "firmware": "secure", "tpm": True}
LAST_CONTENT = b"1" * BLOCK_BYTES + b"2" * BLOCK_BYTES + b"3" * BLOCK_BYTES
"""Each snapshot of the chain adds one of these blocks."""


def root_disk(folder: Path, uuid: str) -> SimulatedDisk:
    return simulated_hypervisor(folder / "simulated-domains", NODE).disk(uuid)


def add_node(scenario: Scenario) -> None:
    scenario.add_measured_node(NODE, {"own": NODE})


def add_office(scenario: Scenario) -> None:
    """A worker and a reconciler must be running."""
    office = scenario.served.namespace("office")
    scenario.ask("POST", "/networks", {"name": "office", "node_network": "trunk-30", **NETWORK})
    _add_installed_guest(scenario, office)
    _add_recreated_guest(scenario, office)
    policy = {"every_seconds": 30 * DAY_SECONDS, "keep": 7}
    scenario.ask("PATCH", "/snapshot-policy?namespace=office", policy)
    uuid = scenario.instance("filed")["uuid"]
    schedule = f"SELECT 1 FROM snapshot_schedules WHERE instance_uuid = '{uuid}'"
    wait_for(lambda: bool(rows(scenario.database, schedule)), "the policy has given a schedule")
    make_due(scenario, uuid)
    wait_for(lambda: _is_saved(scenario, uuid), "the policy has taken a snapshot")


def _add_installed_guest(scenario: Scenario, office: As) -> None:
    file = scenario.served.folder / "installer.iso"
    file.write_bytes(iso(bios=True, uefi=b"BOOTX64 EFI"))
    scenario.ask("POST", "/images", {"name": "installer", "path": str(file)})
    options = {"cdroms": ["installer"], "virtual_hardware": HARDWARE, "notes": "Ask Ann", "snapshot_policy": "off"}
    scenario.finish(scenario.create("installed", office, placement=ON_NODE, **options))
    drive = f"/instances/{scenario.instance('installed')['uuid']}/cdroms/2"
    scenario.finish(scenario.ask("PUT", drive, {"image": "installer"}))


def _add_recreated_guest(scenario: Scenario, office: As) -> None:
    """The chain's middle is deleted, so only a hidden snapshot has the second block."""
    original = scenario.create("filed", office, placement=ON_NODE, networks=["office"], image="kept")
    scenario.finish(original)
    disk = root_disk(scenario.served.folder, original["uuid"])
    for count, name in enumerate(("chain-first", "chain-middle", "chain-last"), start=1):
        disk.write(0, LAST_CONTENT[: count * BLOCK_BYTES])
        scenario.snapshot("filed", name)
    scenario.ask("DELETE", "/snapshots/chain-middle", caller=office)
    scenario.finish(scenario.ask("DELETE", f"/instances/{original['uuid']}"))
    scenario.finish(scenario.ask("POST", "/instances/recreate", {"snapshot": "chain-last"}, office))


def _is_saved(scenario: Scenario, uuid: str) -> bool:
    snapshots = scenario.ask("GET", f"/snapshots?instance={uuid}")["items"]
    return any(snapshot["state"] == "ready" and snapshot["scheduled"] for snapshot in snapshots)


def leave_operations(scenario: Scenario) -> None:
    scenario.ask("DELETE", f"/instances/{scenario.instance('installed')['uuid']}/cdroms/1")
    scenario.create("of-chain", namespace="office", placement=ON_NODE, snapshot="chain-last", snapshot_policy="off")
