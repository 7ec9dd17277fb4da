"""The operations and tasks that the release leaves unfinished. test_old_ledgers.py knows how each must end."""

from fleet.ledger.capacity.cluster import now_us
from tests.compat.scenario.driver import DAY_SECONDS, Scenario, run_to_end, terminating, wait_for
from tests.compat.scenario.snapshots import ON_KEEPER, upload_import
from tests.support.api.served import As
from tests.support.ledger.fleet_setup import rows

MIGRATIONS = ("to-prepare", "to-copy", "cancelled-copy", "unreported-copy", "to-settle", "to-clean")
OWN_NODES = {
    **{name: {} for name in MIGRATIONS},
    "growing": {"disk_total_gb": 25, "disk_free_gb": 25},
    "drained": {},
    "lost": {},
    "rebuilt": {},
    "restarted": {"storage": "nfs"},
    "restored": {},
}
"""Instances that start on a node NAME-from and can move only to NAME-to, with what is special in the former's sample.

A worker of one such node advances one operation by one step.
"""


def add_instances_on_own_nodes(scenario: Scenario) -> None:
    """Make the instances whose work will be left open."""
    for name, metrics in OWN_NODES.items():
        scenario.add_node(f"{name}-from", {"own": name}, metrics)
        scenario.create(name, placement={"labels": {"own": name}})
    scenario.create("drained-later", placement={"labels": {"own": "drained"}})
    for name in OWN_NODES:
        scenario.add_node(f"{name}-to", {"own": name}, {"storage": "nfs"} if name == "restarted" else {})
    scenario.add_node("full", {"own": "full"}, {}, max_instances=1)
    scenario.create("occupant", placement={"labels": {"own": "full"}})
    for name in ("asleep", "waking"):
        scenario.create(name, sleep_after_idle_seconds=1, placement={"node": "sim-sleepy"})
    with terminating(scenario.worker()):
        wait_for(lambda: len(scenario.ask("GET", "/instances?state=sleeping")["items"]) == 2, "both guests sleep")


def leave_migrations(scenario: Scenario) -> None:
    """Leave a migration at each step, and a resize that moves."""
    operations = {name: scenario.act(name, "migrate", node=f"{name}-to")["operation_id"] for name in MIGRATIONS}
    scenario.act("growing", "resize", cpus=2, disk_gb=100)
    scenario.work_off(*(f"{name}-to" for name in (*MIGRATIONS, "growing") if name != "to-prepare"))
    scenario.work_off("to-settle-from", "to-clean-from")
    scenario.work_off("to-clean-to")
    scenario.crash("unreported-copy-from", "worker_after_hypervisor_migrate")
    scenario.crash("cancelled-copy-from", "worker_before_hypervisor_migrate")
    scenario.ask("POST", f"/operations/{operations['cancelled-copy']}/cancel")


def leave_equipped_moves(scenario: Scenario) -> None:
    """Leave migrations of guests with data disks, cores and pages, and devices, and a resize that changes hardware."""
    for name in ("moving-disks", "moving-cores"):
        scenario.act(name, "migrate", node="equipped-to")
    scenario.work_off("equipped-to")
    scenario.act("moving-devices", "migrate", node="equipped-to")
    with scenario.crashing("equipped", "worker_before_hypervisor_resize"):  # the API asks it whether the guest is off
        scenario.finish(scenario.act("to-refit", "stop"))
        scenario.act("to-refit", "resize", dedicated=True, huge_pages_mb=2, custom_resources={"licence": 2})


def leave_disk_changes(scenario: Scenario) -> None:
    """Leave a change of each kind, two of them cut short, and work that carries several disks."""
    scenario.ask("PATCH", scenario.disk_path("disk-growing", "data"), {"size_gb": 9})
    scenario.crash("disk-growing", "worker_after_hypervisor_resize_disk")
    scenario.ask("DELETE", scenario.disk_path("disk-removing", "data"))
    scenario.crash("disk-removing", "worker_before_hypervisor_remove_disk")
    scenario.act("disk-adding", "disks", name="added", size_gb=7, pool="ceph", snapshot=False)
    scenario.act("disks-to-restore", "restore", snapshot="of-disks-to-restore")
    scenario.act("disks-changed", "snapshots", name="unfinished-with-disks")
    scenario.create("waiting-for-import", placement=ON_KEEPER, snapshot="imported")
    upload_import(scenario, "unfinished-import", {"root": 2, "archive": 4})


def leave_disk_repair(scenario: Scenario) -> None:
    """Cancel a remove after the guest has released the disk, so that its worker asks to attach it again."""
    node = "disk-released"
    remove_id = scenario.ask("DELETE", scenario.disk_path("disk-released", "data"))["operation_id"]
    scenario.crash(node, "worker_after_hypervisor_release_disk")
    held = "SELECT 1 FROM operations WHERE uuid = :uuid AND lease_expires_at > :now"
    database = scenario.database
    wait_for(lambda: not rows(database, held, uuid=remove_id, now=now_us(database)), "the dead worker's lease ends")
    scenario.ask("POST", f"/operations/{remove_id}/cancel")
    # Such a worker compares its domains last, and so does not carry out what it then asks for.
    run_to_end(scenario.daemon("worker", "--nodes", node, "--once"))
    pending = scenario.ask("GET", f"/operations?node={node}&state=pending")["items"]
    assert [operation["kind"] for operation in pending] == ["repair_disks"]


def leave_tasks(scenario: Scenario) -> None:
    """Leave a drain and four evacuations at their first move, and the lost instance of a fifth evacuation."""
    scenario.ask("POST", "/nodes/drained-from/drain", {"parallel": 1})
    tasks = {}
    for name in ("lost", "rebuilt", "restarted", "restored"):
        scenario.silence(f"{name}-from")
        body = {"fenced": True, "rebuild": name == "rebuilt", "restore": name == "restored"}
        tasks[name] = scenario.ask("POST", f"/nodes/{name}-from/evacuate", body)
    scenario.silence("salvaged-from")
    scenario.ask("POST", "/nodes/salvaged-from/evacuate", {"fenced": True, "snapshots": {"salvaged": "of-salvaged"}})
    destinations = ("drained-to", "rebuilt-to", "restarted-to", "restored-to", "salvaged-to")
    wait_for(lambda: all(map(scenario.has_work, destinations)), "the moves begin")
    wait_for(lambda: scenario.ask("GET", f"/tasks/{tasks['lost']['id']}")["state"] == "done", "the instance is lost")


def leave_operations(scenario: Scenario, tenant: As) -> None:
    """Leave operations that are queued or leased by a dead worker, and a create that waits for a queued delete."""
    scenario.create("falling-asleep", sleep_after_idle_seconds=1, placement={"node": "sim-sleepy"})
    scenario.crash("sim-sleepy", "worker_before_hypervisor_sleep")
    scenario.act("waking", "start")
    scenario.create("interrupted", tenant, placement={"node": "sim-b"})
    scenario.crash("sim-b", "worker_after_lease")
    scenario.act("web-1", "resize", cpus=2, memory_mb=1024, disk_gb=2)
    scenario.act("of-removed-image", "fork", name="forked")
    scenario.create("waiting", tenant, placement={"node": "sim-a"})
    scenario.create("pending", placement={"labels": {"own": "full"}}, wait_for_capacity_seconds=DAY_SECONDS)
    scenario.act("to-snapshot", "snapshots", name="unfinished")
    scenario.act("to-restore", "restore", snapshot="of-to-restore")
    scenario.create("waiting-for-snapshot", placement=ON_KEEPER, snapshot="of-outlived")
    scenario.act("addressed", "reboot", hard=True)
    scenario.update("of-kept-image", name="renamed")
    for name in ("deleting", "occupant"):
        scenario.ask("DELETE", f"/instances/{scenario.instance(name)['uuid']}")
