"""The steps of `fleet demo`: a real guest, a burst of creates on simulated nodes, two explanations and a summary."""

import contextlib
import random
import time
from collections.abc import Mapping
from http.client import HTTPException
from typing import Any, Final
from urllib.request import urlopen

from rich.console import Console

from fleet.cli.outcome import Unexpected
from fleet.cli.printing.brief_refusal import brief_lines
from fleet.cli.printing.output import echo
from fleet.cli.printing.steps import steps
from fleet.loadtest import report
from fleet.loadtest.client import AdminClient
from fleet.loadtest.live import LiveRun, events_of
from fleet.model.capacity.resources import Amounts, amount_text
from fleet.placement.explain.ruled_out import listed, predicate, reason_words
from fleet.simulation.scenario import Arrival, InstanceShape
from fleet.trial.control_plane import IMAGE
from fleet.trial.embedded_hosts.nodes import NAMES

CLIENTS: Final = 16
CREATES: Final = 240
# Without KVM, a boot takes up to 13 s of a 2 GHz processor, and a busy machine gives QEMU only a small share of one.
GUEST_SECONDS_MAX: Final = 300.0
CONSOLE_BYTES_SHOWN: Final = 2000
SETTLE_SECONDS_MAX: Final = 40.0
TEXT_WIDTH: Final = 100
SIZES: Final = ((1, 2048, 10), (2, 4096, 20), (4, 8192, 40), (8, 16384, 80), (2, 49152, 20), (2, 4096, 200))


def run_demo(client: AdminClient, console: Console, *, guest: bool) -> bool:
    """Return whether nothing was oversold, lost or stuck. `guest` needs the embedded hosts."""
    fields = {"namespace": "demo", "placement": {"labels": {"kind": "simulated"}}}
    live = LiveRun(client, fields)
    if guest:
        _show_guest(client, console)
    client.request("POST", "/nodes/sim-11/cordon")  # gives refusals one more reason
    draw = random.Random(2026).choice
    tasks = [Arrival(index, 0, InstanceShape("", *draw(SIZES)), name=f"web-{index:03d}") for index in range(CREATES)]
    with steps(console) as bars:
        live.run(events_of(tasks), bars.count(f"creates by {CLIENTS} clients", CREATES), CLIENTS, window=1)
        result = live.report(SETTLE_SECONDS_MAX, bars.left("instances to start"))
    instances = client.get_all("/instances?namespace=demo")
    not_running = [instance for instance in instances if instance["state"] != "running"]
    faults = [f"instance {instance['uuid']} is {instance['state']}" for instance in not_running]
    codes = {code for code, _ in live.tally.refusals}
    if codes != {"out_of_capacity"}:
        faults.append(f"expected refusals with the code out_of_capacity, got {sorted(codes)}")
    result.faults["fault"] = faults

    if live.placed:
        placed = list(live.placed.values())[-1].detail.body
        decision = client.get(f"/decisions/{placed['decision_id']}")
        echo(console, f"\nOne placement: instance {placed['uuid']} went to {placed['node']}", "bold")
        echo(console, f"  {decision['summary']}")
        for stage, reasons in decision["record"]["dropped"].items():
            for reason, names in reasons.items():
                echo(console, f"    {listed(names)} {predicate(reason_words(stage, reason), len(names))}")
    task, refusal = live.last_refusal
    if task:
        decision = client.request("POST", "/placements/explain", {"name": task.name, **task.shape.sizes, **fields})
        size = listed([amount_text(amount, name) for name, amount in task.shape.sizes.items() if amount])
        echo(console, f"\nOne refusal: {size}", "bold")
        if decision["outcome"] != "refused":  # it fits by now; during the burst, its answer may have had no advice
            decision = client.get(f"/decisions/{refusal['decision_id']}")["record"]
        for line in brief_lines(decision, refusal["detail"], min(console.width, TEXT_WIDTH) - 2, has_verbose=False):
            echo(console, f"  {line}")

    rows = []
    width = 10 if console.width >= 100 else 5
    for name, node in sorted(client.get("/admin/resources")["per_node"].items()):
        if node["cpu_committed_row_present"]:
            label = name if node["scheduling"] == "enabled" else f"{name} ({node['scheduling']})"
            usage = (_bar(node, prefix, width) for prefix in ("cpu", "ram", "disk"))
            rows.append([label, live.tally.used.get(name, Amounts()).instances, *usage])
    report.show_table(console, "\nCommitted capacity", ("node", "instances", "CPUs", "memory, GiB", "disk, GiB"), rows)
    result.show(console)
    return result.good


def _show_guest(client: AdminClient, console: Console) -> None:
    """Boot a guest, migrate it while reading its web page, and delete it."""
    started = time.monotonic()
    request = {"name": "hello", "namespace": "demo", "image": IMAGE, "cpus": 1, "memory_mb": 256, "disk_gb": 1}
    # An API process prefers real nodes only once it has seen their workers' reports, up to three seconds late.
    created = client.request("POST", "/instances", request | {"placement": {"labels": {"kind": "real"}}})
    source = created["node"]
    (destination,) = set(NAMES) - {source}
    path = f"/instances/{created['uuid']}"

    def finish(accepted: Mapping[str, Any], address: str = "") -> float:
        """Wait for an operation. Return the last time at which `address` served its page meanwhile."""
        served_at = time.monotonic()
        uuid = accepted["operation_id"]
        for _ in client.poll(f"operation {uuid} of the guest is not done", GUEST_SECONDS_MAX):
            operation = client.get(f"/operations/{uuid}")
            if operation["state"] in {"failed", "cancelled"}:
                raise Unexpected("{kind} of the guest on {node} is {state}: {error}".format(**operation))
            if operation["state"] == "done":
                break
            if _page(address):
                served_at = time.monotonic()
        return served_at

    echo(console, f"\nOne guest of the image {IMAGE} boots on {source}", "bold")
    finish(created)
    address = _show_page(client, console, path)
    moving = time.monotonic()
    echo(console, f"  It answered {moving - started:.1f} s after the request")
    echo(console, f"  It moves to {destination} while its page is read")
    served_at = finish(client.request("POST", f"{path}/migrate", {"node": destination}), address)
    _show_page(client, console, path)
    now = time.monotonic()
    echo(console, f"  The move took {now - moving:.1f} s; the page did not answer for {now - served_at:.1f} s of them")
    finish(client.request("DELETE", path))
    echo(console, "  It is deleted again\n")


def _show_page(client: AdminClient, console: Console, path: str) -> str:
    """Wait for the web page of the instance at `path`, and print it. Return its address."""
    try:
        for _ in client.poll("the guest serves no page", GUEST_SECONDS_MAX):
            address: str = client.get(path)["ports"].get("80", "")
            page = _page(address)
            if page:
                break
    except Unexpected as error:
        # The demo's hosts are gone before the user could ask for the log.
        log = client.get(f"{path}/console?offset=-{CONSOLE_BYTES_SHOWN}")["content"]
        lines = log.splitlines() or ["(empty)"]
        raise Unexpected("\n    ".join([f"{error}. The end of its console:", *lines])) from None
    echo(console, f"  {page}")
    return address


def _page(address: str) -> str | None:
    if address:
        with contextlib.suppress(OSError, HTTPException), urlopen(f"http://{address}/", timeout=1) as response:
            return f"http://{address}/ answers {response.status} {response.reason}: {response.read().decode().strip()}"
    return None


def _bar(node: Mapping[str, Any], prefix: str, width: int) -> str:
    used = node[f"{prefix}_committed"]
    limit = node[f"{prefix}_limit"]
    unit = 1024 if prefix == "ram" else 1
    if limit is None:
        return f"{used // unit} of unlimited"
    filled = min(width, round(width * used / limit)) if limit else 0
    return f"{'█' * filled}{'░' * (width - filled)} {used // unit}/{limit // unit}"
