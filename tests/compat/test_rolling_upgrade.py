"""The steps of docs/operator/upgrade.md, from a wheel of each earlier release and under load."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from fleet.client import Client, OutOfCapacity
from fleet.ledger.db import migrate
from tests.compat.installation import (
    FIFTH,
    FIRST,
    FOURTH,
    MIGRATION_POINTS,
    SECOND,
    SIXTH,
    THIRD,
    Installation,
    from_releases,
)
from tests.servers import HOST
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs.api_load import LOST, Soak, assert_ledger_is_consistent, wait_for, wait_until_all_is_done

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

INSTANCES_MAX = 3  # for each node; the callers ask for more
# Counts independently of both releases. An admission that oversells a node gets a 500.
TRIPWIRE = f"""
    CREATE TRIGGER oversold AFTER INSERT ON charges FOR EACH ROW
    IF (SELECT COUNT(*) FROM charges WHERE node_id = NEW.node_id) > {INSTANCES_MAX} THEN SIGNAL SQLSTATE '45000'; END IF
"""


@from_releases(FIRST, FIFTH, soak=(SECOND, THIRD, FOURTH, SIXTH))
def test_todays_client_works_with_the_old_api(fleet: Installation) -> None:
    fleet.add_nodes()
    key = (fleet.rig.folder / "admin.key").read_text()

    with Client(f"http://{HOST}:{fleet.api.port}", key=key) as client:
        assert client.instances.explain(cpus=1, memory_mb=256).fits
        web = client.instances.create("web", cpus=1, memory_mb=256, tags={"role": "web"}).wait()
        assert (web.state, web.tags) == ("running", {"role": "web"})
        assert client.instances.find("web").uuid == web.uuid
        if fleet.release is not FIRST:  # which has no power operations
            assert client.instances.stop(web).wait().state == "stopped"
        assert list(client.instances.events(web, limit=1))
        assert client.nodes.cordon(web.node).scheduling == "cordoned"
        assert set(client.get_cluster_resources()["per_node"]) == {node.name for node in client.nodes.list()}
        with pytest.raises(OutOfCapacity):
            client.instances.create("large", cpus=1, memory_mb=9_000_000)
        assert client.instances.delete(web).wait().state == "deleted"
        client.namespaces.create("ci")
        assert client.keys.create("ci", "first").key
        limits = {"limit_cpus": 1, "limit_memory_mb": 512, "limit_disk_gb": 1}
        assert client.claims.create("ci", **limits, expires_in_seconds=60).coverage_state == "active"


@from_releases(FIFTH, soak=(FIRST, SECOND, THIRD, FOURTH, SIXTH))
@pytest.mark.parametrize("rolls_back", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_upgrade_under_load(fleet: Installation, rolls_back: bool) -> None:
    rig = fleet.rig
    fleet.add_nodes(max_instances=INSTANCES_MAX)
    execute(rig.db, TRIPWIRE)

    with Soak(fleet.api, callers=2, pause_seconds=0.05) as load:
        fleet.keeps_working()
        with rig.db.engine.connect() as backup, ThreadPoolExecutor() as pool:
            if rolls_back:
                backup.exec_driver_sql("SELECT COUNT(*) FROM instances")
            migration = pool.submit(migrate.migrate, rig.db)
            fleet.keeps_working()
            backup.rollback()
            migration.result()
        fleet.keeps_working()
        print("until the schema is migrated:", load.summary())
        assert not load.count(LOST)

        fleet.restart("reconciler", "api")
        fleet.upgrade_node("n2")
        fleet.keeps_working()
        if rolls_back:
            fleet.restart("resources", "n1")
            fleet.keeps_working()
            fleet.roll_back()
            fleet.keeps_working()
        wait_for(rig, lambda: load.count(507) > 0, what="the nodes are full")

    print("in all:", load.summary())
    wait_until_all_is_done(rig)
    assert {answer.status for answer in load.answers if not answer.asks_to_repeat} <= {201, 202, 404, 507}
    assert not any(history.unanswered for history in load.histories)
    created = {uuid for history in load.histories for uuid in history.created}
    assert_ledger_is_consistent(rig, created, {uuid for history in load.histories for uuid in history.deleted})
    assert not rows(rig.db, "SELECT * FROM events WHERE message = 'capacity counter corrected'")
    assert all(process.poll() is None for process in fleet.daemons.values()), rig.logs()


@from_releases(FIFTH, soak=(SECOND, THIRD, FOURTH, SIXTH))
def test_migrations_in_flight_survive_upgrade_and_rollback(fleet: Installation) -> None:
    rig = fleet.rig
    fleet.add_nodes()
    uuids = [fleet.create(f"held-{number}", "n1") for number in range(len(MIGRATION_POINTS))]
    wait_until_all_is_done(rig)

    # The old API begins migrations on both schemas, and the new one ends them. The workers are old.
    for point, uuid in zip(MIGRATION_POINTS[:2], uuids[:2], strict=True):
        fleet.migrate_until(point, uuid, "n2")
    migrate.migrate(rig.db)
    fleet.migrate_until(MIGRATION_POINTS[2], uuids[2], "n2")
    cancelled = fleet.migrate_until(MIGRATION_POINTS[3], uuids[3], "n2")
    fleet.restart("reconciler", "api")
    fleet.call("POST", f"/operations/{cancelled}/cancel")
    fleet.let_pass(*MIGRATION_POINTS)
    fleet.assert_all_run_on("n2", *uuids[:3])
    fleet.assert_all_run_on("n1", uuids[3])

    # The new API begins migrations, and the old one ends them. 0.1.0 does not know who holds a reserved charge.
    for point, uuid in zip(MIGRATION_POINTS[:3], uuids[:3], strict=True):
        fleet.migrate_until(point, uuid, "n1")
    fleet.restart("api", "reconciler", **fleet.old)
    fleet.let_pass(*MIGRATION_POINTS)
    fleet.assert_all_run_on("n1", *uuids)

    # The charges that the old API has settled can move again, between an old and a new worker.
    fleet.restart("reconciler", "api", "n2")
    for node in ("n2", "n1"):
        for uuid in uuids:
            fleet.call("POST", f"/instances/{uuid}/migrate", node=node)
        fleet.assert_all_run_on(node, *uuids)
    assert rows(rig.db, "SELECT uuid FROM operations WHERE state <> 'done'") == [{"uuid": cancelled}]


@from_releases(FIFTH, soak=(SECOND, THIRD, FOURTH, SIXTH))
def test_old_workers_run_every_operation_of_the_new_api(fleet: Installation) -> None:
    rig = fleet.rig
    fleet.add_nodes()
    migrate.migrate(rig.db)
    fleet.restart("reconciler", "api")
    sleepy = fleet.create("sleepy", "n2", sleep_after_idle_seconds=1)
    fleet.call("POST", "/nodes/n2/cordon")
    uuid = fleet.create("guest", "n1", placement={})  # a pinned instance would block the drain
    fleet.call("POST", "/nodes/n2/uncordon")
    wait_until_all_is_done(rig)

    for action, body in (("stop", {}), ("start", {}), ("reboot", {}), ("resize", {"disk_gb": 2})):
        fleet.call("POST", f"/instances/{uuid}/{action}", **body)
        wait_until_all_is_done(rig)
    copy = fleet.call("POST", f"/instances/{uuid}/fork", name="copy")["uuid"]
    fleet.assert_all_run_on("n1", uuid, copy)
    fleet.call("DELETE", f"/instances/{copy}")
    fleet.call("POST", "/nodes/n1/drain")
    fleet.wait_for_rows("SELECT 1 FROM tasks WHERE state = 'done'")
    wait_for(rig, lambda: rig.instance(sleepy).sleeping, what="the idle guest sleeps")

    fleet.assert_all_run_on("n2", uuid)
    assert rig.driver("n2").sizes(uuid).current.disk_gb == 2
    assert rig.homes(copy) == []
    assert rows(rig.db, "SELECT kind, error FROM operations WHERE state <> 'done'") == []


@pytest.mark.soak
@from_releases(FIRST)
def test_new_operations_wait_for_an_old_worker(fleet: Installation) -> None:
    rig = fleet.rig
    fleet.add_nodes()
    requests = {"stop": {}, "reboot": {}, "resize": {"cpus": 2}, "fork": {"name": "copy"}, "migrate": {"node": "n2"}}
    uuids = {name: fleet.create(name, "n1") for name in (*requests, "cancel")}
    arriving = fleet.create("arriving", "n2")
    wait_until_all_is_done(rig)
    before = rig.driver("n1").domains()
    migrate.migrate(rig.db)
    fleet.restart("reconciler", "api")
    fleet.upgrade_node("n2")

    for action, body in requests.items():
        fleet.call("POST", f"/instances/{uuids[action]}/{action}", **body)
    fleet.call("POST", f"/instances/{arriving}/migrate", node="n1")
    fleet.wait_for_rows("SELECT 1 FROM operations WHERE INSTR(error, 'this worker does not know')", 3)
    assert rig.driver("n1").domains() == before

    reboot = fleet.call("POST", f"/instances/{uuids['cancel']}/reboot")["operation_id"]
    fleet.call("DELETE", f"/instances/{uuids['cancel']}")
    fleet.call("POST", f"/operations/{reboot}/cancel")
    fleet.wait_for_rows("SELECT 1 FROM instances WHERE state = 'deleted'")

    fleet.stop("reconciler")
    assert json.loads(fleet.run_old("daemons.reconciler", "--once"))["corrections"] == []
    assert rig.differences() == []

    fleet.restart("reconciler", "resources", "n1")
    execute(rig.db, "UPDATE operations SET next_attempt_at = {now}")  # saves a minute
    wait_until_all_is_done(rig)
    assert rows(rig.db, "SELECT uuid FROM operations WHERE state <> 'done'") == [{"uuid": reboot}]
    assert (rig.homes(uuids["migrate"]), rig.homes(arriving)) == (["n2"], ["n1"])

    fleet.prepare_rollback(SECOND, FIRST)
    fleet.roll_back()
    for path in ("/operations", "/nodes", "/admin/events", "/decisions", "/metrics"):
        fleet.call("GET", path)
    for instance in fleet.call("GET", "/instances")["items"]:
        fleet.call("DELETE", f"/instances/{instance['uuid']}")
    wait_until_all_is_done(rig)
    assert rows(rig.db, "SELECT * FROM charges") == rig.differences() == []
