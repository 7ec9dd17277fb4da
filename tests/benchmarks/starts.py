"""The start of commands and daemons on the production path, in turns with the peer's. Two nodes have 20 guests each."""

import os
import resource
import subprocess
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from tests.benchmarks.figures import Figure
from tests.benchmarks.peer import costs_and_ratio, in_rotation, sites_with_fleets
from tests.benchmarks.readiness import ready_daemon
from tests.servers import free_port
from tests.support.programs.releases import Release
from tests.support.programs.terminal import Terminal
from tests.support.scale.production_site import Node, ProductionSite

NODES = 2
GUESTS = 40
TURNS_PER_ROUND = 3
GUEST_NAME_PART = "-guest-"
COMPLETIONS = {
    "commands": ("fleet inst", "instance"),
    "subcommands": ("fleet instance st", "stop"),
    "options": ("fleet instance create web --m", "--memory"),
    "instances to show": ("fleet instance show n", "node-00001-guest-19"),
    "instances to stop": ("fleet instance stop n", "node-00001-guest-19"),
    "nodes": ("fleet node show node-", "node-00001"),
    "states": ("fleet instance list --state r", "running"),
    "strategies": ("fleet explain --strategy b", "binpack"),
}


@dataclass(frozen=True)
class Programs:
    """The programs of one release. Each method returns seconds."""

    site: ProductionSite
    node: Node

    def list_into_pipe(self) -> float:
        began = _seconds_of_children()
        assert self._output("instance", "list").count(GUEST_NAME_PART) == GUESTS
        return _seconds_of_children() - began

    def list_on_terminal(self) -> float:
        began = _seconds_of_children()
        with Terminal(self.site.release.cli("instance", "list"), self._environment()) as terminal:
            for _ in range(GUESTS):
                terminal.expect(GUEST_NAME_PART.encode())
            assert terminal.exit_code() == 0
        return _seconds_of_children() - began

    def complete(self, line: str, expected: str) -> float:
        began = _seconds_of_children()
        offered = self._output(_FLEET_COMPLETE="complete_bash", COMP_WORDS=line, COMP_CWORD=str(line.count(" ")))
        assert expected in offered.split(), offered
        return _seconds_of_children() - began

    def start(self, daemon: str) -> float:
        site = self.site
        config = site.node_config(self.node) if daemon in {"worker", "resources"} else site.folder / "config"
        command = [*site.release.daemon(daemon), "--config", str(config)]
        variables = {"FLEET_API_PORT": str(free_port()), "SSL_CERT_FILE": str(site.certificate)}
        with ready_daemon(command, os.environ | variables) as seconds:
            return seconds

    def _output(self, *words: str, **variables: str) -> str:
        command = self.site.release.cli(*words)
        return subprocess.check_output(command, env=self._environment() | variables, text=True, timeout=60)

    def _environment(self) -> dict[str, str]:
        return os.environ | {
            "FLEET_URL": self.site.urls[0],
            "FLEET_CA_FILE": str(self.site.certificate),
            "FLEET_KEY_FILE": str(self.site.folder / "admin.key"),
            "XDG_CACHE_HOME": str(self.site.folder),
        }


class Case(NamedTuple):
    name: str
    run: Callable[[Programs], float]


def _cases() -> Iterator[Case]:
    listing = f"processor time of fleet instance list, {GUESTS} guests"
    yield Case(f"{listing}, on a terminal", Programs.list_on_terminal)
    yield Case(f"{listing}, into a pipe", Programs.list_into_pipe)
    for subject, (line, expected) in COMPLETIONS.items():
        complete = partial(Programs.complete, line=line, expected=expected)
        yield Case(f"processor time of a tab completion of {subject}", complete)
    for daemon in ("api", "reconciler", "worker", "resources"):
        yield Case(f"time until sf-{daemon} is ready", partial(Programs.start, daemon=daemon))


def measure(releases: Sequence[Release], rounds: int) -> list[Figure]:
    figures = []
    with _programs_of(releases) as programs:
        for case in _cases():
            for of_release in programs.values():
                case.run(of_release)  # writes the bytecode and the token
            seconds = defaultdict(list)
            for name in in_rotation(list(programs), rounds * TURNS_PER_ROUND):
                seconds[name].append(case.run(programs[name]))
            figures += costs_and_ratio(case.name, seconds, "s")
    return figures


@contextmanager
def _programs_of(releases: Sequence[Release]) -> Iterator[dict[str, Programs]]:
    with sites_with_fleets(releases, NODES) as fleets:
        for site, nodes in fleets:
            site.configure_nodes(nodes)
            site.start_api()
        yield {site.release.name: Programs(site, nodes[0]) for site, nodes in fleets}


def _seconds_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
