"""`fleet replay`: register the nodes of a trace, publish their samples, and run its tasks through the load driver."""

import itertools
import random
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from fleet.cli.outcome import Unexpected
from fleet.cli.printing import output
from fleet.cli.printing.steps import steps
from fleet.client import ClientError, Unreachable
from fleet.loadtest import openb, plots, report
from fleet.loadtest.client import AdminClient
from fleet.loadtest.live import LiveRun, LoadEvent, events_of
from fleet.loadtest.options import ReplayOptions
from fleet.model.capacity.resources import Amounts
from fleet.names import SYSTEM
from fleet.simulation.scenario import SECOND_US, Arrival, NodeSpec, fill
from fleet.simulation.tally import Tally
from fleet.trial.control_plane import LocalControlPlane
from fleet.trial.processes import StartFailed, interrupt_on_signals

SETTLE_SECONDS_MAX: Final = 120.0
SAMPLE_PERIOD_SECONDS: Final = 60.0
ROUND_SECONDS: Final = 45.0  # shorter than the period, because a busy service stretches a round
PUBLISHERS: Final = 8
LOAD_PER_VCPU: Final = 0.2


def run_replay(nodes_file: Path, tasks_file: Path, options: ReplayOptions) -> bool:
    """Print and write the report. Return whether the run kept the invariants."""
    console = output.console(error=options.as_json)
    nodes = openb.read_nodes(nodes_file)
    tasks = openb.read_tasks(tasks_file, options.shares, timed=not options.fill)
    nodes, events, summary = plan(nodes, tasks, options)
    with interrupt_on_signals(), ExitStack() as stack:
        if options.url:
            client = AdminClient.from_env(url=options.url, namespace=SYSTEM, key_file=options.key_file)
        else:
            plane = LocalControlPlane(
                state=options.state or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="fleet-replay-"))),
                database_url=options.database_url,
                redis_url=options.redis_url,
                log_level="warning",
                progress=lambda text: output.echo(console, f"  {text}"),
            )
            try:
                stack.enter_context(plane)
            except StartFailed as error:
                raise Unreachable(str(error)) from error
            client = AdminClient(plane.url, key=plane.admin_key())
        stack.enter_context(client)
        existing = [] if options.url else client.get_all("/nodes")
        if existing:
            raise Unexpected(f"the database already has {len(existing)} nodes; use an empty one, or --url")
        for key, value in summary["inputs"]["config"].items():
            client.request("PUT", f"/admin/config/{key}", {"value": value})
        live = LiveRun(client, {"namespace": "replay"}, nodes)
        bars = stack.enter_context(steps(console))
        with publishing(client, nodes, live.tally, bars.count("nodes registered", len(nodes))) as samples:
            done = bars.count("arrivals and departures", len(events))
            live.run(events, done, options.clients, options.window, options.speed)
            result = live.report(SETTLE_SECONDS_MAX, bars.left("operations to finish"))
    summary["gpus"]["went_on_to_next_kind"] = live.tally.counts["next_kind"]
    result.document |= {"samples": samples, **summary}
    try:  # write first: printing fails if the terminal was closed during a long run
        files = report.write_files(options.out, result.document, live.tally.points)
        files += plots.draw_replay(options.out / "utilisation.png", result.document, live.tally.points)
    finally:
        report.show_replay(console, result.document)
        result.show(console, as_json=options.as_json)
    for file in files:
        output.echo(console, f"  {file}")
    return result.good


def plan(
    nodes: list[NodeSpec], trace: list[Arrival], options: ReplayOptions
) -> tuple[list[NodeSpec], list[LoadEvent], dict[str, Any]]:
    """Apply the flags to a trace. Return the nodes, the events, and the report's `inputs` and `gpus`."""
    tasks = trace[: options.limit]
    fill_of = None
    offered = sum(node.gpus for node in nodes)
    if options.fill:
        uses_gpus = options.gpus and offered and any(task.shape.gpus for task in trace)
        fill_of = options.fill_of or ("gpus" if uses_gpus else "cpus")
        openb.require_resource(fill_of, nodes, [task.shape for task in trace])
        draw = random.Random(options.seed).choice
        # One draw per trace second gives the curve its axis.
        drawn = (replace(draw(trace), index=index, at_us=index * SECOND_US) for index in itertools.count())
        tasks = list(fill(drawn, nodes, options.fill, fill_of))[: options.limit]
    gpus = {
        "sent": options.gpus,
        "there": offered,
        "tasks": sum(task.shape.gpus > 0 for task in tasks),
        "asked": sum(task.shape.gpus for task in tasks),
        "sharing": sum(task.shares_gpu for task in tasks),
        "a_share": options.shares,
    }
    if not options.gpus:
        nodes = [replace(node, gpus=0, gpu_model="") for node in nodes]
        tasks = [replace(task, shape=replace(task.shape, gpus=0, gpu_kinds=())) for task in tasks]
    events = events_of(tasks)
    inputs = {
        "nodes": len(nodes),
        "tasks": len(tasks),
        "events": len(events),
        "speed": options.speed,
        "fill_percent": options.fill,
        "fill_of": fill_of,
        "seed": options.seed if options.fill else None,
        "clients": options.clients,
        "window_s": options.window,
        "config": options.ratio_settings() | ({"PLACEMENT_STRATEGY": options.strategy} if options.strategy else {}),
        "database": "MariaDB" if options.database_url.startswith("mysql") else "SQLite",
    }
    return nodes, events, {"gpus": gpus, "inputs": inputs}


@contextmanager
def publishing(
    client: AdminClient, nodes: Sequence[NodeSpec], tally: Tally, registered: Callable[[], None]
) -> Iterator[dict[str, float]]:
    """Register the nodes, then publish samples of what the driver placed on them. Yield the report's `samples`."""
    stop = threading.Event()
    longest_gap = "seconds between two at most"
    counts: dict[str, float] = {"published": 0, longest_gap: 0.0}
    published_at: dict[str, float] = {}

    def publish(node: NodeSpec) -> None:
        started = time.monotonic()
        used = tally.used.get(node.name, Amounts())
        body = {"age_seconds": 0, "metrics": node.metrics(used, LOAD_PER_VCPU * used.cpus, used.memory_mb)}
        if node.gpus:
            body["gpus"] = [{"uuid": f"GPU-{node.name}-{slot}", "model": node.gpu_model} for slot in range(node.gpus)]
        client.request("PUT", f"/nodes/{node.name}/metrics", body)
        gap = round(time.monotonic() - published_at.get(node.name, started), 1)
        published_at[node.name] = started
        counts[longest_gap] = max(counts[longest_gap], gap)
        counts["published"] += 1

    def register(node: NodeSpec) -> None:
        client.request("POST", "/nodes", {"name": node.name, "backend": "simulated", "arch": "amd64"})
        publish(node)
        registered()

    def keep_publishing(share: Sequence[NodeSpec]) -> None:
        start = time.monotonic()
        while share:
            for number, node in enumerate(share):
                if stop.wait(start + number * ROUND_SECONDS / len(share) - time.monotonic()):
                    return
                try:
                    publish(node)
                except ClientError:
                    counts["failed"] = counts.get("failed", 0) + 1  # the next round tries again
            start = max(start + SAMPLE_PERIOD_SECONDS, time.monotonic() - SAMPLE_PERIOD_SECONDS)

    with ThreadPoolExecutor(PUBLISHERS) as pool:
        try:
            list(pool.map(register, nodes))
            loops = pool.map(keep_publishing, [nodes[offset::PUBLISHERS] for offset in range(PUBLISHERS)])
            yield counts
        finally:
            stop.set()
        list(loops)  # raises the exception of a failed thread
