"""Release 0.2.0 works on a ledger in which later features were used."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest

from fleet.ledger.checks.rollback import blockers
from fleet.ledger.db import migrate
from tests.compat.installation import NODES, THIRD, Installation, from_releases
from tests.servers import HOST
from tests.support.ledger.fleet_setup import rows
from tests.support.rigs.api_load import Api, wait_until_all_is_done
from tests.support.rigs.rig import WAIT_SECONDS_MAX

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]


@from_releases(THIRD)
def test_snapshots_of_either_release_are_restored_by_the_other(fleet: Installation) -> None:
    def run(action: str, **body: Any) -> None:
        fleet.call("POST", f"/instances/{uuid}/{action}", **body)
        wait_until_all_is_done(rig)

    rig = fleet.rig
    fleet.add_nodes()
    uuid = fleet.create("guest", "n1")
    wait_until_all_is_done(rig)
    run("stop")
    run("snapshots", name="old-schema")

    migrate.migrate(rig.db)
    run("snapshots", name="old-api")
    run("restore", snapshot="old-schema")

    fleet.restart("reconciler", "api", "n2")  # the guest's worker stays old
    run("restore", snapshot="old-api")
    run("snapshots", name="new-api")
    copies = {node: fleet.create(f"copy-{node}", node, snapshot="old-schema") for node in NODES}
    wait_until_all_is_done(rig)

    fleet.restart("n2", "api", "reconciler", **fleet.old)
    run("restore", snapshot="new-api")
    run("start")
    for path in ("/operations", "/instances", "/nodes", "/admin/events", "/decisions", "/metrics"):
        fleet.call("GET", path)

    fleet.assert_all_run_on("n1", uuid, copies["n1"])
    fleet.assert_all_run_on("n2", copies["n2"])
    assert [snapshot["state"] for snapshot in fleet.call("GET", "/snapshots")["items"]] == ["ready"] * 3
    assert rows(rig.db, "SELECT kind, error FROM operations WHERE state <> 'done'") == []
    assert all(process.poll() is None for process in fleet.daemons.values()), rig.logs()


@from_releases(THIRD)
def test_old_release_reads_the_tasks_and_events_of_a_finished_maintenance(fleet: Installation) -> None:
    rig = fleet.rig
    fleet.add_nodes()
    migrate.migrate(rig.db)
    fleet.restart("reconciler", "api", *NODES)
    pinned = fleet.create("pinned", "n1")
    fleet.create("movable", "n1", placement={})
    wait_until_all_is_done(rig)
    task = fleet.call("POST", "/maintenance", stop_unmovable=True)["id"]
    for _ in NODES:
        fleet.wait_for_rows("SELECT 1 FROM maintenance_nodes WHERE state = 'ready'")
        assert blockers(rig.db, THIRD.revision)
        [ready] = [row["node"] for row in fleet.call("GET", "/maintenance")["nodes"] if row["state"] == "ready"]
        fleet.call("POST", f"/maintenance/nodes/{ready}/done")
        fleet.restart("resources")  # as after a reboot, it sends a sample at once
    fleet.wait_for_rows("SELECT 1 FROM tasks WHERE state = 'done'", 1 + len(NODES))
    fleet.wait_for_rows("SELECT 1 FROM instances WHERE state = 'running'", 2)
    assert blockers(rig.db, THIRD.revision) == []

    fleet.roll_back()

    listed = fleet.call("GET", "/tasks")["items"]
    assert [(one["kind"], one["state"]) for one in listed] == [("drain", "done")] * 3
    for one in listed:
        fleet.call("GET", f"/tasks/{one['id']}")
    for path in ("/admin/events", "/nodes/n1/events"):
        assert "node maintenance changed" in {event["message"] for event in fleet.call("GET", path)["items"]}
    for path in (f"/instances/{pinned}/events", "/operations", "/decisions", "/metrics"):
        fleet.call("GET", path)
    key = (rig.folder / "admin.key").read_text()
    fleet.old |= {"FLEET_URL": f"http://{HOST}:{fleet.api.port}", "FLEET_KEY": key}
    assert task in fleet.run_old("fleet.cli.app", "task", "list")
    assert "2 of 2 nodes finished" in fleet.run_old("fleet.cli.app", "task", "show", task)
    fleet.call("POST", "/nodes/n2/drain")
    fleet.wait_for_rows("SELECT 1 FROM tasks WHERE state = 'done'", 4)
    assert rig.differences() == []


@from_releases(THIRD)
def test_no_card_goes_to_two_instances_across_upgrade_and_rollback(fleet: Installation) -> None:
    """Each release creates until the cards run out, and deletes what the other has created."""
    rig = fleet.rig
    fleet.add_nodes()
    for node in NODES:
        fleet.call("PUT", f"/nodes/{node}/gpus", gpus=[{"uuid": f"GPU-{node}-{number}"} for number in range(2)])
    body = {"cpus": 1, "memory_mb": 256, "gpus": 1}

    def fill(*apis: Api) -> list[str]:
        with ThreadPoolExecutor() as pool:
            answers = list(pool.map(lambda api: api.client().call("POST", "/instances", body), apis * 4))
        assert {answer.status for answer in answers if not answer.asks_to_repeat} <= {201, 507}
        while (answer := apis[0].client().call("POST", "/instances", body)).status != 507:
            assert answer.status == 201, answer
        wait_until_all_is_done(rig)
        domains = [domain for node in NODES for domain in rig.driver(node).domains()]
        in_domains = sorted((card, domain.uuid) for domain in domains for card in domain.gpu_uuids)
        bound = [(row["uuid"], row["bound_to"]) for row in rows(rig.db, "SELECT * FROM node_gpus ORDER BY uuid")]
        assert (in_domains, len(domains)) == (bound, 4)
        return [holder for _, holder in bound]

    def delete(api: Api, uuids: list[str]) -> None:
        for uuid in uuids:
            assert api.client().call("DELETE", f"/instances/{uuid}").status == 202
        wait_until_all_is_done(rig)

    holders = fill(fleet.api)
    migrate.migrate(rig.db)
    environment = dict(rig.environment)
    with closing(Api(rig)) as new_api:
        rig.environment = environment  # it has the port of the old API
        fleet.restart("reconciler", "n2")
        for deleting in (new_api, fleet.api):
            delete(deleting, holders[1:3])
            holders = fill(new_api, fleet.api)
        delete(new_api, holders[::2])
        holders = fill(new_api)
    new_api.process.terminate()
    assert (rig.differences(), blockers(rig.db, THIRD.revision)) == ([], [])
    fleet.roll_back()
    delete(fleet.api, holders[1:3])
    fill(fleet.api)

    assert rig.differences() == []
    assert not rows(rig.db, "SELECT * FROM events WHERE message = 'capacity counter corrected'")


@from_releases(THIRD)
def test_reconciler_frees_the_resources_of_an_instance_that_the_old_release_deletes(fleet: Installation) -> None:
    rig = fleet.rig
    fleet.add_nodes()
    migrate.migrate(rig.db)
    fleet.restart("api")
    fleet.call("PUT", "/nodes/n1", custom_resources={"licence": 1})
    uuid = fleet.create("db", "n1", custom_resources={"licence": 1})
    fleet.assert_all_run_on("n1", uuid)
    assert [blocker.name for blocker in blockers(rig.db, THIRD.revision)] == ["db"]

    fleet.restart("api", **fleet.old)
    fleet.call("DELETE", f"/instances/{uuid}")
    wait_until_all_is_done(rig)
    assert rows(rig.db, "SELECT used FROM node_resources") == [{"used": 1}]

    fleet.restart("api")
    fleet.stop("reconciler")
    assert rig.start("reconciler", "--once").wait(WAIT_SECONDS_MAX) == 0, rig.logs()
    assert rows(rig.db, "SELECT used FROM node_resources") == [{"used": 0}]
    fleet.create("next", "n1", custom_resources={"licence": 1})
