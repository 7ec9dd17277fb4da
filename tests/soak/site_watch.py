"""Watches a production site under load, and sums up each phase in the figures that sizing needs."""

import json
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

import psutil

from fleet.agent.base.api_client import NodeApiClient
from fleet.config import load_settings
from fleet.model.errors import ApiUnavailable
from fleet.services.base.calls import ping
from tests.benchmarks.load import Load
from tests.benchmarks.stage import ProcessorTime
from tests.support.ledger.fleet_setup import rows
from tests.support.scale.production_site import Node, ProductionSite

LOOK_SECONDS = 1.0
PROBE_SECONDS = 0.25
SCRAPE_SECONDS = 30.0
AGES = """
    SELECT ({now} - MIN(sample_at)) / 1e6 AS sample_age,
        (SELECT (MIN(lease_expires_at) - {now}) / 1e6 FROM operations WHERE state = 'running') AS lease_left,
        (SELECT COUNT(*) FROM operations WHERE state IN ('pending', 'running')) AS backlog
    FROM scheduler_node_capacity
"""


@dataclass
class Phase:
    name: str
    began: float = field(default_factory=time.monotonic)
    ended: float = float("inf")
    sample_age_seconds: float = 0  # the highest of any node
    lease_left_seconds: float = float("inf")  # the lowest of any running operation
    backlog: int = 0  # the most unfinished operations
    node_calls: list[float] = field(default_factory=list)  # the durations of the probe's calls
    failed_node_calls: int = 0
    scrapes: list[float] = field(default_factory=list)


@dataclass
class SiteWatch:
    site: ProductionSite
    current: Phase = field(default_factory=lambda: Phase("start"))
    phases: list[Phase] = field(default_factory=list)

    def watch_ledger(self, stop: threading.Event) -> None:
        while not stop.wait(LOOK_SECONDS):
            phase = self.current
            (found,) = rows(self.site.database, AGES)
            phase.sample_age_seconds = max(phase.sample_age_seconds, float(found["sample_age"]))
            phase.backlog = max(phase.backlog, found["backlog"])
            if found["lease_left"] is not None:
                phase.lease_left_seconds = min(phase.lease_left_seconds, float(found["lease_left"]))

    def probe(self, stop: threading.Event, node: Node) -> None:
        """Time an empty call with a node's client. It waits for the same threads as the reports."""
        with closing(NodeApiClient(load_settings(self.site.node_config(node), {}))) as client:
            while not stop.wait(PROBE_SECONDS):
                phase = self.current
                began = time.monotonic()
                try:
                    client.call(ping)
                except ApiUnavailable:
                    phase.failed_node_calls += 1
                phase.node_calls.append(time.monotonic() - began)

    def scrape(self, stop: threading.Event) -> None:
        while not stop.wait(SCRAPE_SECONDS):
            began = time.monotonic()
            self.site.get("/metrics")
            self.current.scrapes.append(time.monotonic() - began)

    @contextmanager
    def phase(self, name: str) -> Iterator[Phase]:
        """Print the figures at the end. No process may start or end in the block."""
        groups = self._processes()
        clocks = {group: ProcessorTime(processes) for group, processes in groups.items()}
        began_at = datetime.now(UTC)
        phase = Phase(name)
        self.current = phase
        self.phases.append(phase)
        yield phase
        phase.ended = time.monotonic()
        ended = [group for group, processes in groups.items() if not all(map(psutil.Process.is_running, processes))]
        assert not ended, f"a process of {ended} ended: {problems(list(log_lines(self.site, began_at)))}"
        seconds = phase.ended - phase.began
        cores = (f"{group} {clock.seconds() / seconds:.2f}" for group, clock in clocks.items())
        memory = (f"{group} {max(one.memory_info().rss for one in groups[group]) / 1e6:.0f}" for group in groups)
        with closing(self.site.redis.connect()) as redis:
            to_redis = redis.info("clients")["connected_clients"]
        (to_database,) = rows(self.site.database, "SHOW GLOBAL STATUS LIKE 'Threads_connected'")
        print(
            f"\n{name} ({seconds:.0f} s)",
            f"cores: {', '.join(cores)}",
            f"MB of the largest process: {', '.join(memory)}",
            f"connections: Redis {to_redis}, database {to_database['Value']}; "
            f"open files of the API's processes: {[process.num_fds() for process in groups['API']]}",
            f"oldest sample {phase.sample_age_seconds:.0f} s, shortest rest of a lease "
            f"{phase.lease_left_seconds:.1f} s, most unfinished operations {phase.backlog}",
            f"node calls: {latencies(phase.node_calls)}, {phase.failed_node_calls} failed",
            f"scrapes: {latencies(phase.scrapes)}",
            sep="\n  ",
            flush=True,
        )

    def _processes(self) -> dict[str, list[psutil.Process]]:
        children = {name: psutil.Process(child.pid) for name, child in self.site.processes.children.items()}
        return self.site.servers() | {
            "reconciler": [children["sf-reconciler"]],
            "imitated nodes": [process for name, process in children.items() if name.startswith("imitated")],
        }


def latencies(seconds: Sequence[float]) -> str:
    if not seconds:
        return "none"
    load = Load(1, seconds)
    figures = f"p50 {load.percentile_ms(50):.0f} ms, p99 {load.percentile_ms(99):.0f} ms"
    return f"{len(seconds)}, {figures}, longest {load.percentile_ms(100):.0f} ms"


def log_lines(site: ProductionSite, since: datetime) -> Iterator[dict[str, Any]]:
    """Yield what the site's daemons have logged."""
    for log in (site.folder / "log").iterdir():
        with log.open(errors="replace") as lines:
            for text in lines:
                try:
                    line = json.loads(text)
                except ValueError:  # a traceback of the interpreter, or a line that is still being written
                    continue
                if datetime.fromisoformat(line["timestamp"]) >= since:
                    yield line


def problems(lines: Sequence[dict[str, Any]]) -> Counter[str]:
    return Counter(f"{line['level']} {line['event']}" for line in lines if line["level"] not in {"debug", "info"})
