"""The steps of docs/operator/upgrade.md, from a wheel of each earlier release and under load."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, NamedTuple

import httpx
import pytest

from fleet.client import Client, OutOfCapacity
from fleet.ledger.checks.rollback import blockers
from fleet.ledger.db import migrate
from tests.deploy.roots import REPOSITORY
from tests.e2e.served import METRICS, clean_environment
from tests.faults.api_load import LOST, Api, Soak, assert_ledger_is_consistent, wait_for, wait_until_all_is_done
from tests.faults.rig import WAIT_SECONDS_MAX, Rig, assert_made_once
from tests.servers import HOST
from tests.support.fleet_setup import execute, rows
from tests.support.forked_daemons import ForkedDaemon
from tests.support.releases import installed

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]


class Release(NamedTuple):
    name: str
    commit: str
    revision: str
    has_node_tokens: bool


FIRST = Release("0.1.0-preview", "3580f2e", "r0009", has_node_tokens=False)
SECOND = Release("0.1.0", "5c5a996", "r0012", has_node_tokens=True)
THIRD = Release("0.2.0", "764b247a", "r0017", has_node_tokens=True)
FOURTH = Release("0.3.0", "63217bf3", "r0022", has_node_tokens=True)
# The last step of a migration comes first, so that each held migration is past the points that are held after it.
MIGRATION_POINTS = (
    "worker_after_hypervisor_migrate",
    "worker_before_hypervisor_migrate",
    "worker_after_hypervisor_receive",
    "worker_before_hypervisor_receive",
)
NODES = ("n1", "n2")
INSTANCES_MAX = 3  # for each node; the callers ask for more
SETTINGS = {"SCHEDULER_TARGET_LOAD": 0, "SCHEDULER_CACHE_TIMEOUT": 0, "NODE_METRICS_MAX_AGE_SECONDS": 900}
# Counts independently of both releases. An admission that oversells a node gets a 500.
TRIPWIRE = f"""
    CREATE TRIGGER oversold AFTER INSERT ON charges FOR EACH ROW
    IF (SELECT COUNT(*) FROM charges WHERE node_id = NEW.node_id) > {INSTANCES_MAX} THEN SIGNAL SQLSTATE '45000'; END IF
"""


class Installation:
    """Two simulated nodes. At first, all daemons are of the old release."""

    def __init__(self, stack: ExitStack, rig: Rig, release: Release) -> None:
        self.rig = rig
        self.release = release
        self.tokens: dict[str, Path] = {}
        wheel = installed(release.commit) or pytest.skip(f"the old wheel needs the history with {release.commit}")
        self.old = {"PYTHONPATH": str(wheel), "PYTHONSAFEPATH": "1"}
        self.run_old("fleet.cli.app", "ctl", "migrate-db")
        assert migrate.current(rig.db) == release.revision
        for point in MIGRATION_POINTS:
            self.let_pass(point)
        rig.environment |= self.old
        self.api = stack.enter_context(closing(Api(rig, wait=False)))
        rig.environment = {key: value for key, value in rig.environment.items() if key not in self.old}
        self.daemons = {"api": self.api.process}
        self.api.wait_until_ready()
        for key, value in SETTINGS.items():
            self.call("PUT", f"/admin/config/{key}", value=value)

    def add_nodes(self, **limits: int) -> None:
        for node in NODES:
            self.call("POST", "/nodes", name=node, backend="simulated", **limits)
            if self.release.has_node_tokens:
                self.issue_token(node)
        self.restart("resources", "reconciler", *NODES, **self.old)
        self.wait_for_rows("SELECT 1 FROM nodes WHERE state = 'active'", len(NODES))

    def run_old(self, module: str, *arguments: str) -> str:
        command = [sys.executable, "-c", f"from {module} import main; raise SystemExit(main())", *arguments]
        environment = clean_environment() | self.rig.environment | self.old
        return subprocess.check_output(command, env=environment, text=True, timeout=WAIT_SECONDS_MAX)

    def stop(self, name: str) -> None:
        if process := self.daemons.pop(name, None):
            assert process.poll() is None, self.rig.logs()
            process.terminate()
            process.wait(WAIT_SECONDS_MAX)

    def restart(self, *names: str, **environment: str) -> None:
        """A node's name means its worker."""
        for name in names:
            self.stop(name)
            if name in NODES:
                self.daemons[name] = self._start_worker(name, environment)
            elif name == "resources":
                self.daemons[name] = self.rig.start(name, "--simulated", str(self.rig.described_file), more=environment)
            else:
                self.daemons[name] = self.rig.start(name, more=environment)
        self.api.process = self.daemons["api"]
        self.api.wait_until_ready()

    def _start_worker(self, node: str, environment: dict[str, str]) -> ForkedDaemon:
        own = {"FLEET_NODE_NAME": node, **environment}
        shared = dict(self.rig.environment)
        if node in self.tokens:
            own["FLEET_API_URL"] = f"http://{HOST}:{self.api.port}"
            own["FLEET_NODE_TOKEN_FILE"] = str(self.tokens[node])
            del self.rig.environment["FLEET_DATABASE_URL"]
        pauses = ",".join(f"{point}:pause" for point in MIGRATION_POINTS)
        worker = self.rig.start("worker", "--lease-seconds", "10", faults=pauses, more=own)
        self.rig.environment = shared
        return worker

    def issue_token(self, node: str) -> None:
        """The node's worker uses the token instead of the database from its next start."""
        self.tokens[node] = self.rig.folder / f"{node}.token"
        self.tokens[node].touch(0o600)
        self.tokens[node].write_text(self.call("POST", f"/nodes/{node}/token")["token"])

    def upgrade_node(self, node: str) -> None:
        if node not in self.tokens:
            self.issue_token(node)
        self.restart(node)

    def prepare_rollback(self, *releases: Release) -> None:
        """Run the statements that the upgrade page has for a rollback to these releases."""
        page = (REPOSITORY / "docs/operator/upgrade.md").read_text()
        for release in releases:
            [script] = re.findall(rf"(?s)## To {re.escape(release.name)}\n.*?```sql\n(.*?);\s*```", page)
            for statement in script.split(";"):
                execute(self.rig.db, statement)

    def roll_back(self) -> None:
        if not self.release.has_node_tokens:
            self.tokens.clear()
        self.restart(*NODES, "resources", "api", "reconciler", **self.old)

    def migrate_until(self, point: str, uuid: str, node: str) -> str:
        """Begin a migration, and wait until a worker is held at the point. Return the operation's id."""
        (self.rig.markers / f"{point}.go").unlink()
        (self.rig.markers / point).unlink(missing_ok=True)
        operation = self.call("POST", f"/instances/{uuid}/migrate", node=node)["operation_id"]
        wait_for(self.rig, (self.rig.markers / point).exists, what=f"a worker reaches {point}")
        return operation

    def let_pass(self, *points: str) -> None:
        for point in points:
            (self.rig.markers / f"{point}.go").touch()

    def assert_all_run_on(self, node: str, *uuids: str) -> None:
        wait_until_all_is_done(self.rig)
        for uuid in uuids:
            assert_made_once(self.rig, uuid)
            assert self.rig.instance(uuid).node == node

    def call(self, method: str, path: str, **body: Any) -> Any:
        answer = self.api.client().call(method, path, body or None)
        assert 200 <= answer.status < 300, answer
        return answer.body

    def create(self, name: str, node: str, **fields: Any) -> str:
        fields = {"cpus": 1, "memory_mb": 256, "disk_gb": 1, "placement": {"node": node}} | fields
        return self.call("POST", "/instances", name=name, **fields)["uuid"]

    def wait_for_rows(self, query: str, count: int = 1) -> None:
        wait_for(self.rig, lambda: len(rows(self.rig.db, query)) >= count, what=query)

    def keeps_working(self) -> None:
        """Wait until both nodes have finished further creates and deletes."""
        since = rows(self.rig.db, "SELECT {now} AS at")[0]["at"]
        done = f"SELECT 1 FROM operations WHERE state = 'done' AND created_at > {since}"
        self.wait_for_rows(f"{done} GROUP BY node_id, kind", 2 * len(NODES))


@pytest.fixture
def fleet(release: Release, tmp_path: Path, mariadb_url: str, redis_url: str) -> Iterator[Installation]:
    with ExitStack() as stack:
        rig = stack.enter_context(closing(Rig(tmp_path, mariadb_url, redis_url, empty=True)))
        yield Installation(stack, rig, release)


def from_releases(*releases: Release, soak: tuple[Release, ...] = ()) -> pytest.MarkDecorator:
    cases = [*releases, *(pytest.param(release, marks=pytest.mark.soak) for release in soak)]
    return pytest.mark.parametrize("release", cases, ids=lambda release: release.commit)


@from_releases(FIRST, FOURTH, soak=(SECOND, THIRD))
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


@from_releases(FOURTH, soak=(FIRST, SECOND, THIRD))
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


@from_releases(FOURTH, soak=(SECOND, THIRD))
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


@from_releases(FOURTH, soak=(SECOND, THIRD))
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


@from_releases(SECOND)
def test_update_reaches_the_domain_after_the_upgrade_and_the_old_release_reads_it(fleet: Installation) -> None:
    rig = fleet.rig
    fleet.add_nodes()
    migrate.migrate(rig.db)
    fleet.restart("api")
    uuid = fleet.create("web", "n1", unique_name=True)
    wait_until_all_is_done(rig)

    fleet.call("PATCH", f"/instances/{uuid}", name="db", tags={"role": "db"}, protected=True)
    fleet.call("POST", f"/instances/{uuid}/reboot")
    wait_until_all_is_done(rig)
    assert [domain.name for domain in rig.driver("n1").domains()] == ["web"]
    fleet.upgrade_node("n1")
    wait_for(rig, lambda: rig.driver("n1").domains()[0].protected, what="the new worker writes the update")

    fleet.restart("n1", "api", **fleet.old)
    fleet.call("POST", "/instances/db/migrate", node="n2")
    wait_until_all_is_done(rig)
    fleet.assert_all_run_on("n2", uuid)
    assert fleet.call("GET", "/instances/db")["tags"] == {"role": "db"}


@from_releases(SECOND)
def test_old_release_keeps_a_claim_that_never_expires(fleet: Installation) -> None:
    path = "/auth/namespaces/system/claims"
    limits = {"limit_cpus": 1, "limit_memory_mb": 1024, "limit_disk_gb": 10}
    fleet.call("PUT", "/admin/config/CLAIM_ENFORCEMENT", value="hard")
    fleet.call("POST", "/nodes", name="n1")
    fleet.call("PUT", "/nodes/n1/metrics", age_seconds=0, metrics=METRICS)
    migrate.migrate(fleet.rig.db)
    fleet.restart("api")
    claim = fleet.call("POST", path, **limits, expires_in_seconds=None)

    fleet.restart("api", **fleet.old)
    fleet.create("within", "n1")

    assert json.loads(fleet.run_old("daemons.reconciler", "--once"))["corrections"] == []
    assert fleet.api.client().call("POST", "/instances", {"cpus": 1, "memory_mb": 256}).status == 403
    grown = fleet.call("PUT", f"{path}/{claim['uuid']}", limit_cpus=2)
    assert (grown["coverage_state"], grown["used_cpus"], grown["expires_at"][:10]) == ("active", 1, "9999-01-01")
    fleet.call("GET", "/metrics")
    fleet.call("GET", f"{path}/{claim['uuid']}/events")


@from_releases(SECOND)
def test_rollback_keeps_guests_with_new_features_for_the_next_upgrade(fleet: Installation) -> None:
    rig = fleet.rig
    fleet.add_nodes()
    migrate.migrate(rig.db)
    fleet.restart("reconciler", "api", "n1")
    fixed = {"networks": ["lan"], "fixed_addresses": {"lan": {"addresses": ["192.0.2.5/24"]}}}
    restored = fleet.create("restored", "n1")
    addressed = fleet.create("addressed", "n1", **fixed)
    paused = fleet.create("paused", "n1", snapshot_every_seconds=366 * 86_400, restart="on-failure")
    wait_until_all_is_done(rig)
    for action, body in (("snapshots", {"name": "kept"}), ("stop", {}), ("restore", {"snapshot": "kept"})):
        fleet.call("POST", f"/instances/{restored}/{action}", **body)
        wait_until_all_is_done(rig)

    fleet.call("PATCH", f"/instances/{paused}", snapshot_every_seconds=0, restart="no")
    fleet.prepare_rollback(SECOND)
    fleet.restart("n1", "api", "reconciler", **fleet.old)
    execute(rig.db, "UPDATE instances SET pause_reason = 'user' WHERE uuid = :uuid", uuid=paused)

    for path in ("/operations", "/instances", "/nodes", "/admin/events", "/metrics"):
        fleet.call("GET", path)
    for decision in fleet.call("GET", "/decisions")["items"]:
        fleet.call("GET", f"/decisions/{decision['id']}")
    for uuid in (restored, addressed):
        answer = fleet.api.client().call("POST", f"/instances/{uuid}/migrate", {"node": "n2"})
        assert (answer.status, "unknown field" in answer.body["detail"]) == (400, True)
    fleet.call("POST", f"/instances/{restored}/start")
    fleet.call("POST", f"/instances/{paused}/migrate", node="n2")
    fleet.assert_all_run_on("n2", paused)

    fleet.restart("api")
    for uuid in (restored, addressed):
        fleet.call("POST", f"/instances/{uuid}/migrate", node="n2")
    fleet.assert_all_run_on("n2", restored, addressed)
    assert fleet.call("GET", "/snapshots/kept")["state"] == "ready"
    assert all(process.poll() is None for process in fleet.daemons.values()), rig.logs()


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


@from_releases(SECOND, soak=(FIRST,))
def test_old_release_rejects_a_read_only_key_and_its_tokens(fleet: Installation) -> None:
    def send(method: str, path: str, token: str = "none", **body: Any) -> httpx.Response:
        url = f"http://{HOST}:{fleet.api.port}{path}"
        headers = {"Authorization": f"Bearer {token}"}
        return httpx.request(method, url, json=body or None, headers=headers, timeout=WAIT_SECONDS_MAX)

    keys = "/auth/namespaces/system/keys"
    [admin_key] = fleet.call("GET", keys)["items"]
    migrate.migrate(fleet.rig.db)
    fleet.restart("api")
    reader = {"namespace": "system", "key": fleet.call("POST", keys, name="reader", read_only=True)["key"]}
    token = send("POST", "/auth", **reader).json()["token"]
    assert send("GET", "/nodes", token).status_code == 200

    fleet.restart("api", **fleet.old)
    assert send("POST", "/auth", **reader).status_code == 401
    assert send("GET", "/nodes", token).status_code == 401
    assert fleet.api.client().call("POST", f"{keys}/reader/rotate", {"grace_seconds": 60}).status == 404
    assert fleet.api.client().call("DELETE", f"{keys}/{admin_key['name']}").body["state"] == "last_key"
    # An ordinary key of the same name does not lend its rights to the token.
    fleet.call("POST", keys, name="reader")
    assert send("GET", "/nodes", token).status_code == 401
    fleet.call("DELETE", f"{keys}/reader")

    fleet.restart("api")
    assert send("GET", "/nodes", token).status_code == 200
    assert send("POST", "/nodes", token, name="n1").status_code == 403
