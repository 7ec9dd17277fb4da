"""Snapshots that are taken, scheduled, refused and imported."""

import hashlib
from collections.abc import Mapping

from fleet.ledger.capacity.cluster import now_us
from fleet.storage.formats.empty_qcow2 import write_empty_qcow2
from tests.compat.scenario.driver import DAY_SECONDS, Scenario, terminating, wait_for
from tests.support.api.served import As
from tests.support.ledger.fleet_setup import execute

ON_KEEPER = {"node": "keeper"}


def add_snapshots(scenario: Scenario) -> None:
    """Take snapshots by hand and by schedule, roll back past a newer one, and make instances that descend from one."""
    scenario.add_node("keeper", {"own": "keeper"}, {})
    with terminating(scenario.reconciler()), terminating(scenario.worker()):
        for name in ("rolled-back", "to-restore", "to-snapshot", "outlived"):
            scenario.finish(scenario.create(name, placement=ON_KEEPER, image="kept"))
        for name in ("older", "newer"):
            scenario.snapshot("rolled-back", name)
        scenario.finish(scenario.act("rolled-back", "stop"))
        scenario.finish(scenario.act("rolled-back", "restore", snapshot="older"))
        scenario.finish(scenario.act("rolled-back", "start"))
        scenario.finish(scenario.create("of-snapshot", placement=ON_KEEPER, snapshot="older"))
        scenario.finish(scenario.act("rolled-back", "fork", name="fork-of-rolled-back"))
        for name in ("to-restore", "restored", "outlived"):
            scenario.snapshot(name, f"of-{name}")
        scenario.finish(scenario.act("to-restore", "stop"))
        scenario.snapshot("outlived", "deleted")
        scenario.ask("DELETE", "/snapshots/deleted")
        scenario.finish(scenario.ask("DELETE", f"/instances/{scenario.instance('outlived')['uuid']}"))

        schedule = {"snapshot_every_seconds": 30 * DAY_SECONDS, "snapshot_keep": 2}
        scheduled = scenario.create("scheduled", placement=ON_KEEPER, **schedule)
        scenario.finish(scheduled)
        make_due(scenario, scheduled["uuid"])
        listing = f"/snapshots?instance={scheduled['uuid']}"
        wait_for(
            lambda: [snapshot["state"] for snapshot in scenario.ask("GET", listing)["items"]] == ["ready"],
            "the schedule has taken a snapshot",
        )


def make_due(scenario: Scenario, instance_uuid: str) -> None:
    statement = "UPDATE snapshot_schedules SET due_at = :now, attempt_at = :now WHERE instance_uuid = :uuid"
    execute(scenario.database, statement, now=now_us(scenario.database), uuid=instance_uuid)


def add_refused_snapshot(scenario: Scenario, lab: As) -> None:
    """Let a scheduled copy outgrow its namespace's limit, so that the schedule remembers its size."""
    scenario.configure("SNAPSHOT_GB_MAX", "0.001")  # a little more than four empty disks
    disks = [{"name": name, "size_gb": 1} for name in "abcd"]
    with terminating(scenario.reconciler()), terminating(scenario.worker("keeper")):
        created = scenario.create(
            "too-large", lab, placement=ON_KEEPER, data_disks=disks, snapshot_every_seconds=30 * DAY_SECONDS
        )
        scenario.finish(created)
        make_due(scenario, created["uuid"])
        failed = f"/operations?instance={created['uuid']}&state=failed"
        wait_for(lambda: bool(scenario.ask("GET", failed)["items"]), "the scheduled snapshot fails")
    scenario.ask("DELETE", "/admin/config/SNAPSHOT_GB_MAX")


def upload_import(scenario: Scenario, name: str, sizes_gb: Mapping[str, int]) -> str:
    """Begin an import and send its disks. Return the path that completes it."""
    contents = {}
    announced = {}
    for disk, size_gb in sizes_gb.items():
        file = scenario.served.folder / f"{name}-{disk}.qcow2"
        write_empty_qcow2(file, size_gb * 2**30)
        content = file.read_bytes()
        contents[disk] = content
        announced[disk] = {
            "size_gb": size_gb,
            "size_bytes": len(content),
            "sha256": hashlib.sha256(content).hexdigest(),
        }
    root = announced.pop("root")
    body = {"name": name, "cpus": 2, "memory_mb": 1024, "firmware": "uefi", "root": root, "data_disks": announced}
    path = f"/snapshot-imports/{scenario.ask('POST', '/snapshot-imports', body)['uuid']}"
    for disk, content in contents.items():
        answer = scenario.admin.raw("PUT", f"{path}/disks/{disk}", content, Content_Type="application/octet-stream")
        assert answer.is_success, answer.text
    return f"{path}/complete"


def add_import(scenario: Scenario) -> None:
    """Import a guest's disks, and create an instance from them. A worker must be running."""
    scenario.ask("POST", upload_import(scenario, "imported", {"root": 1, "archive": 3}))
    scenario.finish(scenario.create("of-import", placement=ON_KEEPER, snapshot="imported"))
