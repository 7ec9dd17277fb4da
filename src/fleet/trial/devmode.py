"""`fleet run` and `fleet power`, which `./dev` offers too."""

import math
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from fleet.cli.outcome import Unexpected
from fleet.cli.printing.output import console, echo
from fleet.client import ClientError
from fleet.model.disks import DEFAULT_POOL
from fleet.model.nodes.trial_node import TRIAL_LABELS
from fleet.trial.options import DatabaseUrl, Hosts, Port, RedisUrl
from fleet.trial.processes import StartFailed, interrupt_on_signals

if TYPE_CHECKING:
    from fleet.trial.control_plane import LocalControlPlane

# Threads, memory in GiB, disk in GiB and rack of the simulated nodes.
NODES: Final = 4 * [(16, 64, 500, "a")] + 3 * [(64, 256, 1000, "b")] + 3 * [(8, 32, 1000, "c")] + [(64, 256, 2000, "c")]
# Half of the threads and of the memory in rack b is for guests with dedicated cores or huge pages.
HARDWARE_BY_RACK: Final[dict[str, dict[str, Any]]] = {
    "b": {
        "cells": 2,
        "cpu_cores": 32,
        "cpu_max_per_instance": 32,
        "dedicated_cpus": "8-15,24-31,40-47,56-63",
        "huge_pages": {"2M": 16384, "1G": 32},
        "virtual_functions": {"nic-vf": 8},
    },
    "c": {"storage_pools": {"bulk": {"size_gb": 4000}}},
}


def run(
    *,
    state: Annotated[Path, typer.Option(help="State folder; it is kept between starts")] = Path("var"),
    port: Port = 13000,
    database_url: DatabaseUrl = "",
    redis_url: RedisUrl = "",
    hosts: Hosts = True,
    reset: Annotated[bool, typer.Option("--reset", help="Delete the state of earlier starts")] = False,
    shared_storage: Annotated[bool, typer.Option("--shared-storage", help="Let the real nodes share disks")] = False,
    ceph: Annotated[bool, typer.Option("--ceph", help="Run a small Ceph, and keep new disks in it")] = False,
    core_per_host: Annotated[
        bool, typer.Option("--core-per-host", help="Confine the guests of each real node to one core")
    ] = False,
    notify: Annotated[
        list[str] | None, typer.Option(metavar="URL", help="Send notifications to this URL of Apprise; repeatable")
    ] = None,
) -> None:
    """Start everything and stay up until Ctrl-C or SIGTERM."""
    urls = {"database_url": database_url, "redis_url": redis_url}
    host_options = {"real_hosts": hosts, "shared_storage": shared_storage, "ceph": ceph, "core_per_host": core_per_host}
    with running(0, state=state, port=port, reset=reset, notify=notify or (), **host_options, **urls) as plane:
        (state / "env.sh").write_text(
            f'export PATH={quote(str(Path(sys.executable).parent))}:"$PATH"\n'
            f"export FLEET_URL={plane.url}\n"
            f"export FLEET_KEY_FILE={quote(str(plane.state / 'admin.key'))}\n"
            f"export FLEET_CONFIG={quote(str(plane.state / 'config'))}\n"
        )
        with plane.client() as caller:
            new_disks_pool = caller.request("GET", "/admin/config/NEW_DISKS_POOL")["value"]
        pool = "" if new_disks_pool == DEFAULT_POOL else f" --pool {DEFAULT_POOL}"  # for the simulated nodes
        show = console().print  # never wraps a line, so commands can be copied
        show(f"\nWeb page: {plane.url}/ (namespace system; the key is in {state / 'admin.key'})", style="bold")
        if pool:
            show(f"New disks go to the pool {new_disks_pool}. For a node without that pool, add{pool}.")
        show(f"To try, in another terminal:\n  . {quote(f'{state}/env.sh')}")
        if plane.packages:
            keys = sorted(Path(os.path.expanduser("~/.ssh")).glob("*.pub"))  # noqa: PTH111 - there may be no home
            ssh = f" --ssh-key {quote(str(keys[0]))}" if keys else ""
            show(f"  fleet instance create web --image tiny --memory 256M --disk 1G --wait{ssh}")
            show("  fleet instance migrate web --wait")
        show("  fleet node list")
        show(f"  fleet instance create hello --cpus 2 --memory 4G --disk 20G{pool} --label kind=simulated --wait")
        show(f"  fleet instance create db --cpus 8 --memory 32G --disk 20G{pool} --dedicated --wait")
        show(f"  fleet explain --cpus 60 --memory 4G{pool}")
        show("  fleet ctl audit")
        if notify:
            show("  fleet notify test")
        if not plane.packages:
            echo(console(), f"No real guest can run, because all nodes are simulated: {why_no_hosts(plane)}", "yellow")
        show("Ctrl-C stops everything and powers off the guests. Instances are kept.\n")
        plane.processes.wait_until("a signal arrives", plane.supervise, math.inf)


def power(
    host: Annotated[str, typer.Argument(help="host-a or host-b")],
    position: Annotated[str, typer.Argument(help="off, on, freeze or thaw")],
    state: Annotated[Path, typer.Option(help="State folder of the running cluster")] = Path("var"),
) -> None:
    """Switch a real host of `fleet run` off or on. Off acts like a power cut: its guests and daemons die at once.

    Freeze suspends its daemons while its guests keep running, and thaw resumes them.
    """
    from fleet.trial.embedded_hosts import power_switch
    from fleet.trial.embedded_hosts.nodes import NAMES

    if host not in NAMES or position not in {"off", "on", "freeze", "thaw"}:
        raise typer.BadParameter(f"give {' or '.join(NAMES)}, then off, on, freeze or thaw")
    if not (state / "hosts" / host).is_dir() or not (state / "pid/sf-api.pid").exists():
        raise typer.BadParameter(f"no cluster with real hosts runs in {state}", param_hint="--state")
    if position in {"freeze", "thaw"}:
        if not power_switch.freeze(state, host, frozen=position == "freeze"):
            echo(console(error=True), f"{host} runs no daemon; switch it on first", "red")
            raise typer.Exit(1)
        echo(console(), f"the daemons of {host} {'are frozen' if position == 'freeze' else 'run again'}")
        return
    if not power_switch.switch(state, host, on=position == "on"):
        echo(console(error=True), f"the cluster in {state} does not react", "red")
        raise typer.Exit(1)
    echo(console(), f"{host} is {position}")


def why_no_hosts(plane: "LocalControlPlane") -> str:
    return plane.hosts_problem or "--no-hosts was given"


@contextmanager
def running(exit_code_on_signal: int, **options: Any) -> Iterator["LocalControlPlane"]:
    """Run the trial cluster, and turn a signal or a failed start into an exit code."""
    from fleet.trial.control_plane import LocalControlPlane

    out = console()
    nodes = []
    for number, (threads, memory_gb, disk_gb, rack) in enumerate(NODES, start=1):
        size = {"cpu_threads": threads, "memory_mb": memory_gb * 1024, "disk_gb": disk_gb}
        size |= HARDWARE_BY_RACK.get(rack, {})
        nodes.append({"name": f"sim-{number:02d}", "labels": {**TRIAL_LABELS, "rack": rack}, **size})
    plane = LocalControlPlane(simulated=nodes, progress=lambda text: echo(out, f"  {text}"), **options)
    try:
        with interrupt_on_signals(), plane:
            yield plane
    except KeyboardInterrupt:
        echo(out, "stopped")
        raise typer.Exit(exit_code_on_signal) from None
    except (StartFailed, Unexpected, ClientError) as error:
        echo(out, str(error), "red")
        if plane.packages:
            echo(out, f"The logs are in {plane.state / 'log'}. With --no-hosts, only the simulated nodes start.")
        raise typer.Exit(1) from None
