"""2,000 nodes with 40,000 instances, for ten minutes. `-s` shows the figures of each phase.

| until | phase; tenants create and delete instances in all of them                 |
|-------|---------------------------------------------------------------------------|
| 20 %  | two API hosts serve                                                       |
| 50 %  | a node is drained, and a rebalance begins                                 |
| 75 %  | one API host is dead                                                      |
| 90 %  | two tenants flood the other host, while some creates outlast their leases |
| 100 % | the flood has ended                                                       |

Before that, the fleet is idle for a tenth of the time. `FLEET_TEST_NODES` and `FLEET_TEST_SECONDS` set another size.
"""

import json
import multiprocessing
import os
import signal
import statistics
import threading
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime

import pytest

from fleet.client import Client
from fleet.hypervisor.simulated.driver import simulated_hypervisor
from fleet.ledger.checks.verify import Verification, verify
from fleet.model.operations.operation import LEASE_SECONDS
from tests.soak import thrifty_nodes
from tests.soak.site_watch import Phase, SiteWatch, latencies, log_lines, problems
from tests.soak.tenant_load import SMALL_GUEST, FloodResult, SteadyTenant, flood
from tests.support.ledger.fleet_setup import rows
from tests.support.scale import large_fleet
from tests.support.scale.production_site import NODES_PER_PROCESS, Node, ProductionSite, production_site

NODES = int(os.environ.get("FLEET_TEST_NODES", "2000"))
SECONDS = int(os.environ.get("FLEET_TEST_SECONDS", "600"))
IDLE_SECONDS = SECONDS / 10
NODES_STARTED_PER_SECOND = 40
SLOW_NODES = 1
SLOW_CREATE_SECONDS = LEASE_SECONDS + 5
# One packs its instances, which gives the rebalance work. Another one's rule needs the locks of admission.
STEADY_OPTIONS = ({}, {}, {}, {"strategy": "binpack"}, {"tags": ["web"], "affinity": {"require_without_tag": ["web"]}})
STEADY_PERIOD_SECONDS = 2.0
DRAIN_SECONDS_MAX = 120
REBALANCE_MOVES = 100
FLOOD_CONNECTIONS = 600
REFUSAL_RATIO_MAX = 0.8  # to an empty call of a node during the same flood
WAIT_SECONDS_MAX = 300
OVERLOADED = "503 overloaded, Retry-After 2"
UNFINISHED = """
    SELECT 1 FROM operations WHERE state IN ('pending', 'running')
    UNION ALL SELECT 1 FROM tasks WHERE state = 'running' LIMIT 1
"""
STALE = "SELECT 1 FROM scheduler_node_capacity WHERE sample_at < {now} - 70000000 LIMIT 1"
LIVE = """
    SELECT i.uuid, i.state, n.name AS node FROM instances i LEFT JOIN nodes n ON n.id = i.node_id
    WHERE i.state <> 'deleted'
"""

pytestmark = [pytest.mark.slow, pytest.mark.soak]


@pytest.mark.timeout(SECONDS + 1200)
def test_fleet_outlasts_maintenance_a_dead_api_host_and_a_flood() -> None:
    with production_site(api_hosts=2) as site:
        nodes = large_fleet.build(site, NODES)
        built_at = datetime.now(UTC)
        site.start_api(0)
        doomed_host = site.start_api(1)
        start_nodes(site, nodes)
        site.start_reconciler()  # only now: starting 4,000 daemons on one machine may outlast the built samples
        print(f"\nall workers listen after {(datetime.now(UTC) - built_at).total_seconds():.0f} s", flush=True)
        with closing(site.client()) as admin:
            admin.timeout = WAIT_SECONDS_MAX  # planning a rebalance reads every instance
            run = Run(site, admin, nodes)
            run.all_phases(doomed_host)
            site.processes.wait_until(
                "all work has ended", lambda: not rows(site.database, UNFINISHED), WAIT_SECONDS_MAX
            )
            drain, rebalance = (admin.get(f"/tasks/{task}") for task in run.tasks)
        logged = list(log_lines(site, since=built_at))
        run.print_summary(logged, drain, rebalance)

        assert rows(site.database, "SELECT object_id FROM events WHERE message LIKE 'stale metrics%'") == []
        assert verify(site.database) == Verification(differences=(), over_limit=())
        live = rows(site.database, LIVE)
        assert {row["uuid"] for row in live} == run.promised_instances()
        assert Counter((row["node"], row["uuid"], row["state"]) for row in live) == domains(site, nodes)

    assert (drain["state"], rebalance["state"]) == ("done", "done")
    assert drain["progress"]["done"] > 0
    assert rebalance["progress"]["done"] > 0
    assert [line for line in logged if line["level"] == "error" or line["event"] == "node drifted"] == []
    assert not any(phase.failed_node_calls for phase in run.watch.phases)

    assert run.flooded.seconds.keys() - {"503 placement_busy, Retry-After 1"} == {"200", "201", OVERLOADED}
    refusal_seconds = statistics.median(run.flooded.seconds[OVERLOADED])
    assert refusal_seconds / statistics.median(run.overload.node_calls) < REFUSAL_RATIO_MAX
    assert 0 < run.overload.lease_left_seconds < LEASE_SECONDS
    assert not problems(logged).keys() & {"warning sample.not_published", "warning operation.heartbeat_missed"}


def start_nodes(site: ProductionSite, nodes: Sequence[Node]) -> None:
    """The workers of the first nodes are processes of their own, whose creates last longer than a lease."""
    site.configure_nodes(nodes)
    slow = nodes[:SLOW_NODES]
    faults = {"delays": {"create": SLOW_CREATE_SECONDS}}
    described = [
        {"name": node.name, "cpu_threads": 64, "memory_mb": 1, "disk_gb": 1, "faults": faults} for node in slow
    ]
    faults_file = site.folder / "slow-nodes.json"
    faults_file.write_text(json.dumps(described))
    for node in slow:
        site.start_worker(node, "--simulated", str(faults_file))
    site.imitate(slow, ["resources"])
    # One process after the other: starting them together would leave the API none of the machine's cores.
    for first in range(SLOW_NODES, NODES, NODES_PER_PROCESS):
        part = nodes[first : first + NODES_PER_PROCESS]
        site.imitate(part, ramp_seconds=len(part) / NODES_STARTED_PER_SECOND, module=thrifty_nodes.__name__)
        site.await_workers(first + len(part))
    site.processes.wait_until("all samples are fresh", lambda: not rows(site.database, STALE), WAIT_SECONDS_MAX)


def domains(site: ProductionSite, nodes: Sequence[Node]) -> Counter[tuple[str, str, str]]:
    folder = site.domains_file(nodes[0].name).parent
    return Counter(
        (node.name, domain.uuid, str(domain.state))
        for node in nodes
        for domain in simulated_hypervisor(folder, node.name).domains()
    )


class Run:
    def __init__(self, site: ProductionSite, admin: Client, nodes: Sequence[Node]) -> None:
        self._site = site
        self._admin = admin
        self._nodes = nodes
        self.watch = SiteWatch(site)
        self.tasks: list[str] = []
        self.flooded = FloodResult()
        self.overload = Phase("not reached")
        self._killed_at = 0.0  # by the clock of the logs
        existing = rows(site.database, "SELECT uuid, namespace FROM instances")
        self._tenants = []
        for number, options in enumerate(STEADY_OPTIONS, start=1):
            client = self._client(f"tenant-{number}", first_host=number % 2)
            own = [row["uuid"] for row in existing if row["namespace"] == f"tenant-{number}"]
            self._tenants.append(SteadyTenant(client, own, options))
        self._other_instances = {row["uuid"] for row in existing}.difference(*(one.uuids for one in self._tenants))

    def promised_instances(self) -> set[str]:
        return self._other_instances.union(self.flooded.created, *(tenant.uuids for tenant in self._tenants))

    def all_phases(self, doomed_host: str) -> None:
        stop = threading.Event()
        began = time.monotonic() + IDLE_SECONDS

        def seconds_until(share: float) -> float:
            return max(0.0, began + share * SECONDS - time.monotonic())

        with ThreadPoolExecutor(len(self._tenants) + 3) as pool:
            threads = [pool.submit(self.watch.watch_ledger, stop)]
            threads.append(pool.submit(self.watch.probe, stop, self._nodes[0]))
            threads.append(pool.submit(self.watch.scrape, stop))
            try:
                with self.watch.phase("idle"):
                    time.sleep(IDLE_SECONDS)
                threads += [pool.submit(tenant.run, stop, STEADY_PERIOD_SECONDS) for tenant in self._tenants]
                with self.watch.phase("two API hosts"):
                    time.sleep(seconds_until(0.2))
                with self.watch.phase("drain and rebalance"):
                    self._drain_and_rebalance()
                    time.sleep(seconds_until(0.5))
                self._kill(doomed_host)
                with self.watch.phase("one API host"):
                    time.sleep(max(seconds_until(0.75), LEASE_SECONDS + 5))  # the dead host may have taken leases along
                with self.watch.phase("overload") as self.overload:
                    self._flood(max(0.15 * SECONDS, SLOW_CREATE_SECONDS + 5))
                with self.watch.phase("after the overload"):
                    time.sleep(0.1 * SECONDS)
            finally:
                stop.set()
        for thread in threads:
            thread.result()

    def _drain_and_rebalance(self) -> None:
        node = self._nodes[-1].name
        drain = self._admin.request(
            "POST", f"/nodes/{node}/drain", {"any": True, "deadline_seconds": DRAIN_SECONDS_MAX}
        )["id"]
        self._site.processes.wait_until(
            "the drain ends",
            lambda: rows(self._site.database, "SELECT 1 FROM tasks WHERE state <> 'running'"),
            WAIT_SECONDS_MAX,
        )
        assert not [row for row in rows(self._site.database, LIVE) if row["node"] == node]
        self._admin.request("POST", f"/nodes/{node}/undrain")
        began = time.monotonic()
        rebalance = self._admin.request("POST", "/rebalance", {"max_moves": REBALANCE_MOVES})["id"]
        print(f"\nthe rebalance was planned in {time.monotonic() - began:.1f} s")
        self.tasks = [drain, rebalance]

    def _kill(self, host: str) -> None:
        """Kill all its processes at once. Without their parent, the workers would finish their requests."""
        self._killed_at = time.time()
        os.killpg(self._site.processes.children[host].pid, signal.SIGKILL)
        self._site.processes.kill(host)

    def _flood(self, seconds: float) -> None:
        site = self._site
        tokens = []
        for namespace in ("tenant-10", "tenant-11"):
            with self._client(namespace) as caller:
                tokens.append(caller.token())
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
            result = process.submit(flood, site.ports[0], site.certificate, tokens, FLOOD_CONNECTIONS, seconds)
            log = site.folder / "log" / "sf-api.log"
            site.processes.wait_until(
                "the API refuses requests", lambda: result.done() or b"api.overloaded" in log.read_bytes(), seconds + 60
            )
            for node in self._nodes[:SLOW_NODES]:
                answer = self._admin.send("POST", "/instances", {**SMALL_GUEST, "placement": {"node": node.name}})
                assert answer.status == 201, answer.sentence()
                print(f"\nthe admin's create during the flood took {answer.seconds:.1f} s")
                self._other_instances.add(answer.body["uuid"])
            self.flooded = result.result()

    def _client(self, namespace: str, first_host: int = 0) -> Client:
        key = self._admin.request("POST", f"/auth/namespaces/{namespace}/keys", {"name": "load"})["key"]
        urls = self._site.urls[first_host:] + self._site.urls[:first_host]
        return Client(urls, namespace, key, self._site.certificate)

    def print_summary(self, logged: Sequence[dict], *tasks: dict) -> None:
        print(f"\n{NODES} nodes, {len(self.promised_instances())} instances at the end")
        requests = [request for tenant in self._tenants for request in tenant.requests]
        for phase in self.watch.phases:
            seconds = [duration for began, duration in requests if phase.began <= began < phase.ended]
            print(f"steady creates and deletes, {phase.name}: {latencies(seconds)}")
        print(f"steady requests that were repeated: {sum(tenant.refusals for tenant in self._tenants)}")
        for outcome, seconds in sorted(self.flooded.seconds.items()):
            print(f"flood, {outcome}: {latencies(seconds)}")
        for task in tasks:
            took = datetime.fromisoformat(task["finished_at"]) - datetime.fromisoformat(task["created_at"])
            print(f"{task['kind']}: {task['state']} after {took.total_seconds():.0f} s, {task['progress']}")
        changes = [datetime.fromisoformat(line["timestamp"]) for line in logged if line["event"] == "api.failed_over"]
        delays = [change.timestamp() - self._killed_at for change in changes]
        print(f"from the kill until a daemon used the other host: {latencies(delays)}")
        passes = [line["duration"] for line in logged if line["event"] == "pass complete"]
        print(f"reconcile passes: {latencies(passes)}")
        print(f"warnings and errors: {dict(problems(logged))}", flush=True)
