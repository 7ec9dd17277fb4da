"""The steps of docs/operator/upgrade.md, from a wheel of the first release and under load."""

import json
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from fleet.ledger.db import migrate
from tests.deploy.images import PIP, cached, run
from tests.deploy.roots import REPOSITORY
from tests.e2e.served import clean_environment
from tests.faults.api_load import LOST, Api, Soak, assert_ledger_is_consistent, wait_for, wait_until_all_is_done
from tests.faults.rig import WAIT_SECONDS_MAX, Rig
from tests.servers import HOST
from tests.support.fleet_setup import execute, rows

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

COMMIT = "3580f2e"
NODES = ("n1", "n2")
INSTANCES_MAX = 3  # for each node; the callers ask for more
SETTINGS = {"SCHEDULER_TARGET_LOAD": 0, "SCHEDULER_CACHE_TIMEOUT": 0, "NODE_METRICS_MAX_AGE_SECONDS": 900}
# Counts independently of both releases. An admission that oversells a node gets a 500.
TRIPWIRE = f"""
    CREATE TRIGGER oversold AFTER INSERT ON charges FOR EACH ROW
    IF (SELECT COUNT(*) FROM charges WHERE node_id = NEW.node_id) > {INSTANCES_MAX} THEN SIGNAL SQLSTATE '45000'; END IF
"""


@pytest.fixture(scope="module")
def old_release() -> Path:
    """The folder in which the old wheel is installed. It uses today's dependencies."""
    git = ("git", "-C", REPOSITORY)
    if not (shutil.which("git") and run(*git, "rev-parse", "--quiet", "--verify", COMMIT, check=False)):
        pytest.skip(f"the old wheel needs the git history with commit {COMMIT}")

    def install(target: Path) -> None:
        with tempfile.TemporaryDirectory() as folder:
            run(*git, "archive", "--prefix=fleet/", "--output", f"{folder}/fleet.tar", COMMIT)
            run(*PIP, "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", folder, f"{folder}/fleet.tar")
            run(*PIP, "install", "--no-deps", "--target", target, *Path(folder).glob("*.whl"))

    return cached("releases", f"{COMMIT} {sys.version}", install)


class Installation:
    """Two simulated nodes. At first, all daemons are of the old release."""

    def __init__(self, stack: ExitStack, rig: Rig, old_release: Path) -> None:
        self.rig = rig
        self.old = {"PYTHONPATH": str(old_release), "PYTHONSAFEPATH": "1"}
        self.run_old("fleet.cli.app", "ctl", "migrate-db")
        assert migrate.current(rig.db) == "r0009"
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
            command = ["worker", "--lease-seconds", "10"] if name in NODES else [name]
            if name == "resources":
                command += ["--simulated", str(self.rig.described_file)]
            own = {"FLEET_NODE_NAME": name} if name in NODES else {}
            self.daemons[name] = self.rig.start(*command, more=own | environment)
        self.api.process = self.daemons["api"]
        self.api.wait_until_ready()

    def switch_to_token(self, node: str) -> None:
        token = self.rig.folder / f"{node}.token"
        token.touch(0o600)
        token.write_text(self.call("POST", f"/nodes/{node}/token")["token"])
        url = f"http://{HOST}:{self.api.port}"
        database_url = self.rig.environment.pop("FLEET_DATABASE_URL")
        self.restart(node, FLEET_API_URL=url, FLEET_NODE_TOKEN_FILE=str(token))
        self.rig.environment["FLEET_DATABASE_URL"] = database_url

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
def fleet(old_release: Path, tmp_path: Path, mariadb_url: str, redis_url: str) -> Iterator[Installation]:
    with ExitStack() as stack:
        rig = stack.enter_context(closing(Rig(tmp_path, mariadb_url, redis_url, empty=True)))
        yield Installation(stack, rig, old_release)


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
        fleet.switch_to_token("n2")
        fleet.keeps_working()
        if rolls_back:
            fleet.restart("resources", "n1")
            fleet.keeps_working()
            fleet.restart(*NODES, "resources", "api", "reconciler", **fleet.old)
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


@pytest.mark.soak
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
    fleet.switch_to_token("n2")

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

    [script] = re.findall(r"(?s)```sql\n(.*?);\s*```", (REPOSITORY / "docs/operator/upgrade.md").read_text())
    for statement in script.split(";"):
        execute(rig.db, statement)
    fleet.restart(*NODES, "resources", "api", "reconciler", **fleet.old)
    for path in ("/operations", "/nodes", "/admin/events", "/decisions", "/metrics"):
        fleet.call("GET", path)
    for instance in fleet.call("GET", "/instances")["items"]:
        fleet.call("DELETE", f"/instances/{instance['uuid']}")
    wait_until_all_is_done(rig)
    assert rows(rig.db, "SELECT * FROM charges") == rig.differences() == []
