"""Fill a ledger as users do and save it, for later releases to open.

Run it in a checkout of the release to keep: `python -m tests.compat.build_baseline`. It takes a minute or two. The
files are named after the ledger revision:

- an SQL script for each database
- a JSON file for each database, with the secrets, the simulated nodes' domains, the snapshot store and the release's
  answer to every GET
- the names that users and programs rely on

The scenario uses the HTTP API and the daemons. It ends with work of every kind still open, which
test_old_ledgers.py lets a later release finish.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import httpx

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db import migrate
from fleet.ledger.db.database import Database
from fleet.services.runtime import cluster_config
from tests.compat.api_responses import answers, api
from tests.compat.packed_files import pack
from tests.compat.sql_script import dump
from tests.compat.surface import surface
from tests.e2e.served import METRICS, As, Served, clean_environment
from tests.servers import MariaDBServer, RedisServer, fresh_database, wait_until
from tests.support import time_travel
from tests.support.fence_agents import StandInAgent
from tests.support.fleet_setup import execute

BASELINES = Path(__file__).parent / "baselines"
WAIT_SECONDS_MAX = 60
DAY_SECONDS = 86_400
TEN_YEARS_SECONDS = 3650 * DAY_SECONDS
SAMPLE_AGE_MAX_SECONDS = 500
DEAD_SECONDS = 600
WITHOUT_DRIVER = {"libvirt", "qemu", "firecracker"}
A100 = "NVIDIA A100-SXM4-40GB"
APART = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}, "within": "rack"}
IN_A_RACK = {"any_of": [{"resource": "metal_server", "operator": "has", "tags": {"rack": rack}} for rack in "ab"]}
SMALL = {"cpus": 1, "memory_mb": 512, "disk_gb": 1}
WORKING = {"labels": {"pool": "working"}}
ON_KEEPER = {"node": "keeper"}
CHOSEN_SECRET = "a secret that its owner chose"
FAULTS = {
    # A failed create releases its charge, unless the node cannot confirm that the domain is absent.
    "refusing": {"failures": {"create": {"probability": 1, "fault": "refused"}}},
    "silent": {
        "failures": {
            "create": {"probability": 1, "fault": "refused"},
            "domains": {"probability": 1, "fault": "unreachable"},
        }
    },
}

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


class Scenario:
    """A running release and its API clients."""

    def __init__(self, served: Served) -> None:
        self.served = served
        self.admin = served.admin()
        self.secrets: dict[str, str] = {"system": served.admin_key}

    def ask(self, method: str, path: str, body: Any = None, caller: As | None = None, **headers: str) -> Any:
        """Send a request, assert success and return the response."""
        answer = (caller or self.admin).call(method, path, body, **headers)
        assert answer.is_success, f"{method} {path}: {answer.status_code} {answer.text}"
        return answer.json() if answer.content else None

    def create(self, name: str, caller: As | None = None, **asked: Any) -> dict[str, Any]:
        """Submit a create request that must be accepted."""
        made: dict[str, Any] = self.ask(
            "POST", "/instances", {"name": name, **SMALL, "placement": WORKING, **asked}, caller
        )
        return made

    def daemon(self, name: str, *options: str, **variables: str) -> subprocess.Popen[bytes]:
        """Start a daemon of this release."""
        command = [sys.executable, "-m", f"daemons.{name}", "--config", str(self.served.config), *options]
        with self.served.log.open("ab") as log:
            return subprocess.Popen(command, env={**clean_environment(), **variables}, stderr=log)

    def instance(self, name: str) -> dict[str, Any]:
        (found,) = self.ask("GET", f"/instances?name={name}")["items"]
        return dict(found)

    def act(self, name: str, action: str, /, **body: Any) -> Any:
        """Request an operation on the instance of that name."""
        return self.ask("POST", f"/instances/{self.instance(name)['uuid']}/{action}", body or None)

    def add_node(self, name: str, labels: dict[str, str], metrics: Mapping[str, Any], **declared: Any) -> None:
        self.ask("POST", "/nodes", {"name": name, "backend": "simulated", "labels": labels, **declared})
        self.ask("PUT", f"/nodes/{name}/metrics", {"metrics": {**METRICS, **metrics}})

    def snapshot(self, instance: str, name: str) -> None:
        """Take a snapshot; a worker must be running."""
        self.finish(self.act(instance, "snapshots", name=name))

    def finish(self, accepted: Mapping[str, Any]) -> None:
        """Wait until the operation of an accepted request has succeeded."""
        path = f"/operations/{accepted['operation_id']}"
        wait_for(lambda: self.ask("GET", path)["finished_at"] is not None, f"{path} ends")
        operation = self.ask("GET", path)
        assert operation["state"] == "done", operation

    def update(self, name: str, /, **changes: Any) -> None:
        self.ask("PATCH", f"/instances/{self.instance(name)['uuid']}", changes)

    def has_work(self, node: str) -> bool:
        return any(
            self.ask("GET", f"/operations?node={node}&state={state}")["items"] for state in ("pending", "running")
        )

    def worker(self, *nodes: str, **variables: str) -> subprocess.Popen[bytes]:
        """Start the worker of these simulated nodes, or of all."""
        served = ("--nodes", ",".join(nodes)) if nodes else ("--all-simulated",)
        described = str(self.served.folder / "nodes.json")
        return self.daemon("worker", *served, "--simulated", described, "--lease-seconds", "3", **variables)

    def work_off(self, *nodes: str) -> None:
        """Run a worker until these nodes have no operation left."""
        with terminating(self.worker(*nodes)):
            wait_for(lambda: not any(map(self.has_work, nodes)), f"{nodes} have done their work")

    def crash(self, node: str, point: str) -> None:
        """Run the node's worker until it kills itself at the fault point."""
        with terminating(self.worker(node, FLEET_FAULTS=f"{point}:kill", FLEET_FAULT_DIR=str(self.served.folder))):
            wait_for((self.served.folder / point).exists, f"the worker of {node} reaches {point}")

    def settle(self) -> None:
        """Run the daemons until they make no more progress."""
        with terminating(self.daemon("reconciler")), terminating(self.worker()):
            wait_for(self.is_settled, "the daemons have done their work")

    def is_settled(self) -> bool:
        """Return whether only work on nodes without a driver is left and stale state was detected."""
        unfinished = [
            operation
            for state in ("pending", "running")
            for operation in self.ask("GET", f"/operations?state={state}")["items"]
            if operation["node"] not in WITHOUT_DRIVER
        ]
        (claim,) = self.ask("GET", "/auth/namespaces/former/claims")["items"]
        with closing(Database(self.served.database_url)) as database, database.read() as conn:
            forgotten = conn.exec_driver_sql("SELECT COUNT(*) FROM forgotten_events").scalar_one()
        missing = self.ask("GET", "/nodes/missing")["state"] == "missing"
        return not unfinished and claim["coverage_state"] == "expired" and missing and bool(forgotten)


@contextmanager
def terminating(daemon: subprocess.Popen[bytes]) -> Iterator[None]:
    with daemon:
        try:
            yield
        finally:
            daemon.terminate()


def wait_for(condition: Callable[[], bool], what: str) -> None:
    wait_until(condition, seconds=WAIT_SECONDS_MAX, what=what)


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
        scenario.ask("PUT", f"/nodes/{name}/metrics", {"metrics": METRICS, **sample})
    scenario.ask("POST", "/nodes", {"name": "new", "backend": "simulated"})
    scenario.ask("DELETE", "/nodes/removed")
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
        ("slice", "libvirt", {"gpus": 1, "gpu_profile": "1g.10gb"}),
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
    scenario.create("before-update", tenant, tags={"role": "old"})
    scenario.settle()
    scenario.update("before-update", name="updated", tags={"role": None, "tier": "1"}, protected=True)
    scenario.update("updated", metadata={"owner": "somebody"}, placement_rules=[IN_A_RACK], restart="on-failure")


def add_snapshots(scenario: Scenario, database: Database) -> None:
    """Take snapshots by hand and by schedule, roll a disk back past a newer one, and create an instance from one."""
    scenario.add_node("keeper", {"own": "keeper"}, {})
    with terminating(scenario.daemon("reconciler")), terminating(scenario.worker()):
        for name in ("rolled-back", "to-restore", "to-snapshot", "outlived"):
            scenario.finish(scenario.create(name, placement=ON_KEEPER, image="kept"))
        for name in ("older", "newer"):
            scenario.snapshot("rolled-back", name)
        scenario.finish(scenario.act("rolled-back", "stop"))
        scenario.finish(scenario.act("rolled-back", "restore", snapshot="older"))
        scenario.finish(scenario.act("rolled-back", "start"))
        scenario.finish(scenario.create("of-snapshot", placement=ON_KEEPER, snapshot="older"))
        for name in ("to-restore", "restored", "outlived"):
            scenario.snapshot(name, f"of-{name}")
        scenario.finish(scenario.act("to-restore", "stop"))
        scenario.snapshot("outlived", "deleted")
        scenario.ask("DELETE", "/snapshots/deleted")
        scenario.finish(scenario.ask("DELETE", f"/instances/{scenario.instance('outlived')['uuid']}"))

        schedule = {"snapshot_every_seconds": 30 * DAY_SECONDS, "snapshot_keep": 2}
        scheduled = scenario.create("scheduled", placement=ON_KEEPER, **schedule)
        scenario.finish(scheduled)
        execute(database, "UPDATE snapshot_schedules SET due_at = :now, attempt_at = :now", now=now_us(database))
        listing = f"/snapshots?instance={scheduled['uuid']}"
        wait_for(
            lambda: [snapshot["state"] for snapshot in scenario.ask("GET", listing)["items"]] == ["ready"],
            "the schedule has taken a snapshot",
        )


def add_fencings(scenario: Scenario) -> None:
    """Test an agent, fence a missing node, and ask for a node that has no agent."""
    agent = StandInAgent(scenario.served.folder, "sim-a", "missing")
    with terminating(
        scenario.daemon("reconciler", FLEET_FENCE_FILE=str(agent.file), FLEET_API_URL=scenario.served.url)
    ):
        for node, check in (("sim-a", True), ("missing", False), ("sim-b", False)):
            scenario.ask("POST", f"/nodes/{node}/fence", {"check": check})
        wait_for(
            lambda: all(fencing["finished_at"] for fencing in scenario.ask("GET", "/fencings")["items"]),
            "the fencings end",
        )


def add_backtest(scenario: Scenario) -> None:
    started = scenario.ask("POST", "/admin/backtests", {"history_seconds": DAY_SECONDS, "strategies": ["binpack"]})
    path = f"/admin/backtests/{started['id']}"
    wait_for(lambda: scenario.ask("GET", path)["state"] == "done", "the back-test ends")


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


def leave_tasks(scenario: Scenario, database: Database) -> None:
    """Leave a drain and three evacuations at their first move, and the lost instance of a fourth evacuation."""
    scenario.ask("POST", "/nodes/drained-from/drain", {"parallel": 1})
    tasks = {}
    for name in ("lost", "rebuilt", "restarted", "restored"):
        # The API accepts no sample that is older than the stored one.
        for table in ("node_metrics", "scheduler_node_capacity"):
            own = "node_id = (SELECT id FROM nodes WHERE name = :node)"
            statement = f"UPDATE {table} SET sample_at = sample_at - {DEAD_SECONDS * 10**6} WHERE {own}"
            execute(database, statement, node=f"{name}-from")
        body = {"fenced": True, "rebuild": name == "rebuilt", "restore": name == "restored"}
        tasks[name] = scenario.ask("POST", f"/nodes/{name}-from/evacuate", body)
    destinations = ("drained-to", "rebuilt-to", "restarted-to", "restored-to")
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


def build(database_url: str, redis_url: str, folder: Path, target: Path) -> None:
    """Run the scenario on an empty database, and save it as `target` with the suffixes .sql and .json."""
    served = Served(folder, database_url, redis_url, workers=1)
    with served.config.open("a") as config:
        config.write(f"INSTANCES_PATH={folder}\n")
    described = [
        {"name": name, "cpu_threads": 16, "memory_mb": 65536, "disk_gb": 1000, "faults": plan}
        for name, plan in FAULTS.items()
    ]
    (folder / "nodes.json").write_text(json.dumps(described))
    database = Database(database_url)
    migrate.migrate(database)
    with time_travel.ago(database, 100 * DAY_SECONDS):
        cluster_config.put(database, "INSTANCE_OVERHEAD_MB", "64", by="system/operator")
    served.start()
    try:
        scenario = Scenario(served)
        # No daemon publishes samples, so the first ones must last until a later release has finished the open work.
        scenario.ask("PUT", "/admin/config/NODE_METRICS_MAX_AGE_SECONDS", {"value": SAMPLE_AGE_MAX_SECONDS})
        add_nodes(scenario)
        tenant = add_namespaces(scenario)
        add_instances(scenario, tenant)
        add_images(scenario)
        add_guest_options(scenario, tenant)
        add_instances_on_own_nodes(scenario)
        add_snapshots(scenario, database)
        add_fencings(scenario)
        add_backtest(scenario)
        scenario.settle()
        # All later releases run on this ledger, so its records must not expire.
        for key in ("EVENTS_RETENTION_DAYS", "DECISIONS_RETENTION_DAYS"):
            scenario.ask("PUT", f"/admin/config/{key}", {"value": 36_500})
        scenario.ask("POST", "/nodes/cordoned/cordon")
        with terminating(scenario.daemon("reconciler")):
            leave_migrations(scenario)
            leave_operations(scenario, tenant)
            leave_tasks(scenario, database)  # last: a task gives up a move that no worker takes within a minute
        assert scenario.ask("POST", "/admin/ledger/verify")["differences"] == []
    except httpx.HTTPError:
        print(served.log.read_text(), file=sys.stderr)
        raise
    finally:
        served.stop()
    at_us = now_us(database)
    domains = {file.name: json.loads(file.read_text()) for file in sorted(folder.glob("simulated-domains/*.json"))}
    with api(database_url, at_us, served.admin_key) as client:
        responses = answers(client)
    store = pack(folder / "snapshots")
    kept = {"at_us": at_us, "secrets": scenario.secrets, "domains": domains, "snapshot_store": store, **responses}
    lines = (f"{json.dumps(key)}: {json.dumps(value, separators=(',', ':'))}" for key, value in kept.items())
    target.with_suffix(".json").write_text("{\n" + ",\n".join(lines) + "\n}\n")
    target.with_suffix(".sql").write_text(dump(database_url))
    database.close()


def main() -> None:
    """Build the baseline of this release on both databases."""
    BASELINES.mkdir(exist_ok=True)
    (BASELINES / f"{migrate.head()}-surface.json").write_text(json.dumps(surface(), indent=0) + "\n")
    with RedisServer() as redis, MariaDBServer() as mariadb, fresh_database(mariadb) as mariadb_url:
        for name, url in (("sqlite", "sqlite:///{}/ledger.db"), ("mariadb", mariadb_url)):
            with tempfile.TemporaryDirectory(prefix="fleet-baseline-") as folder:
                redis.flush()
                build(url.format(folder), redis.url(), Path(folder), BASELINES / f"{migrate.head()}-{name}")


if __name__ == "__main__":
    main()
