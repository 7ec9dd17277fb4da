"""Start times of the daemons and the command line."""

import os
import resource
import socket
import statistics
import subprocess
import time

from fleet.trial.control_plane import command_path
from tests.benchmarks.figures import Figure
from tests.benchmarks.peer import FLEET, PEER, peer_release
from tests.benchmarks.stage import stage
from tests.servers import free_port

COMPLETIONS = {
    "nodes": ("fleet node show node-", "node-00000"),
    "instances": ("fleet instance show w", "web"),
    "strategies": ("fleet explain --strategy b", "binpack"),
    "states": ("fleet instance list --state r", "running"),
}


def measure(server, rounds):
    peer = peer_release()
    with stage(server) as built:
        built.grow(100)
        with built.service() as plane:
            env = os.environ | {
                "FLEET_CONFIG": str(plane.state / "config"),
                "FLEET_URL": plane.url,
                "FLEET_KEY_FILE": str(plane.state / "admin.key"),
                "FLEET_API_PORT": str(free_port()),
                "FLEET_NODE_BACKEND": "simulated",
                "XDG_CACHE_HOME": str(built.folder),
            }
            cases = [("fleet --help, processor time", 0.4, _help, ())]
            cases += [(f"completion of {name}", 0.3, _complete, words) for name, words in COMPLETIONS.items()]
            for name in ("api", "worker", "resources", "reconciler"):
                cases.append((f"start of sf-{name}: {FLEET}", 1.5, _start, [command_path(f"sf-{name}")]))
                if peer:
                    cases.append((f"start of sf-{name}: {PEER}", None, _start, peer.daemon(name)))
            _fleet(env, "instance", "create", "web", "--cpus", "1", "--memory", "1G", "--disk", "1G")
            _warm_up, *timed = ([run(env, *words) for _, _, run, words in cases] for _ in range(rounds + 1))
    return [
        Figure(name=name, value=statistics.median(seconds), unit="s", below=below, rounds=seconds)
        for (name, below, *_), *seconds in zip(cases, *timed, strict=True)
    ]


def _fleet(env, *words):
    return subprocess.check_output([command_path("fleet"), *words], env=env, text=True, timeout=60)


def _help(env):
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    _fleet(env, "--help")
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before


def _complete(env, line, expected):
    began = time.monotonic()
    words = _fleet(env | {"_FLEET_COMPLETE": "complete_bash", "COMP_WORDS": line, "COMP_CWORD": str(line.count(" "))})
    assert expected in words.split()
    return time.monotonic() - began


def _start(env, *command):
    """Return the seconds until the daemon tells systemd that it is ready."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("")  # the kernel chooses an abstract address
        systemd.settimeout(60)
        env = env | {"NOTIFY_SOCKET": "@" + systemd.getsockname()[1:].decode()}
        began = time.monotonic()
        with subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as daemon:
            try:
                while b"READY=1" not in systemd.recv(4096):
                    assert time.monotonic() - began < 60, command
                return time.monotonic() - began
            finally:
                daemon.terminate()
