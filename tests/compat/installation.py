"""The daemons of an earlier release, from its wheel, which a test replaces one by one."""

import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, NamedTuple

import httpx
import pytest

from fleet.ledger.db import migrate
from tests.compat.api_responses import answers, login
from tests.servers import HOST
from tests.support.api.served import clean_environment
from tests.support.ledger.fleet_setup import rows
from tests.support.programs.forked_daemons import ForkedDaemon
from tests.support.programs.releases import installed
from tests.support.rigs.api_load import Api, wait_for, wait_until_all_is_done
from tests.support.rigs.rig import WAIT_SECONDS_MAX, Rig, assert_made_once


class Release(NamedTuple):
    name: str
    commit: str
    revision: str
    has_node_tokens: bool


FIRST = Release("0.1.0-preview", "3580f2e", "r0009", has_node_tokens=False)
SECOND = Release("0.1.0", "5c5a996", "r0012", has_node_tokens=True)
THIRD = Release("0.2.0", "764b247a", "r0017", has_node_tokens=True)
FOURTH = Release("0.3.0", "63217bf3", "r0022", has_node_tokens=True)
FIFTH = Release("0.4.0", "2c87721d", "r0027", has_node_tokens=True)
SIXTH = Release("0.5.0", "35f31f73", "r0035", has_node_tokens=True)
# The last step of a migration comes first, so that each held migration is past the points that are held after it.
MIGRATION_POINTS = (
    "worker_after_hypervisor_migrate",
    "worker_before_hypervisor_migrate",
    "worker_after_hypervisor_receive",
    "worker_before_hypervisor_receive",
)
NODES = ("n1", "n2")
SETTINGS = {"SCHEDULER_TARGET_LOAD": 0, "SCHEDULER_CACHE_TIMEOUT": 0, "NODE_METRICS_MAX_AGE_SECONDS": 900}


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

    def call(self, method: str, path: str, /, **body: Any) -> Any:
        answer = self.api.client().call(method, path, body or None)
        assert 200 <= answer.status < 300, answer
        return answer.body

    def finish(self, method: str, path: str, **body: Any) -> None:
        wait_until_all_is_done(self.rig)
        self.call(method, path, **body)
        wait_until_all_is_done(self.rig)

    def failing_reads(self) -> list[str]:
        """Call each GET route of the running release, for each object."""
        responses: list[httpx.Response] = []
        url = f"http://{HOST}:{self.api.port}"
        with httpx.Client(
            base_url=url, timeout=WAIT_SECONDS_MAX, event_hooks={"response": [responses.append]}
        ) as client:
            token = login(client, "system", (self.rig.folder / "admin.key").read_text().strip()).json()["token"]
            client.headers["Authorization"] = f"Bearer {token}"
            for deleted in answers(client)["/instances?state=deleted"]["items"]:
                client.get(f"/instances/{deleted['uuid']}")
            client.get("/metrics")
        return [f"{one.url.path}: {one.text}" for one in responses if one.status_code not in {200, 404}]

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


def from_releases(*releases: Release, soak: tuple[Release, ...] = ()) -> pytest.MarkDecorator:
    cases = [*releases, *(pytest.param(release, marks=pytest.mark.soak) for release in soak)]
    return pytest.mark.parametrize("release", cases, ids=lambda release: release.commit)
