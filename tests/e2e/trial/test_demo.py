"""`./dev demo` and `./dev run` with real processes and the embedded servers."""

from __future__ import annotations

import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import httpx
import psutil
import pytest

from fleet.client import Client
from fleet.model.nodes.trial_node import NO_REAL_GUEST
from fleet.trial.control_plane import this_machine_name
from tests.hypervisor.conftest import host_packages
from tests.servers import free_port, wait_until
from tests.support.api.served import METRICS, clean_environment

DEVMODE = [sys.executable, "-m", "fleet.loadtest.dev"]
DEMO_SECONDS_MAX = 900
START_SECONDS_MAX = 180
STOP_SECONDS_MAX = 90

pytestmark = pytest.mark.system

__all__ = ["host_packages"]


def family(process: psutil.Process) -> list[psutil.Process]:
    return [process, *process.children(recursive=True)]


def lives(process: psutil.Process) -> bool:
    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        # The process exited between the two calls.
        return False


@pytest.fixture(params=[0, pytest.param(8, marks=pytest.mark.soak)], ids=["alone", "busy machine"])
def other_programs(request: pytest.FixtureRequest) -> Iterator[None]:
    """Busy loops, that many for each CPU. Each has its own session, because Linux shares a CPU among sessions."""
    count = request.param * len(os.sched_getaffinity(0))
    command = ["timeout", str(DEMO_SECONDS_MAX), "sh", "-c", "while :; do :; done"]
    loops = [subprocess.Popen(command, start_new_session=True) for _ in range(count)]
    yield
    for loop in loops:
        loop.terminate()
    for loop in loops:
        loop.wait(STOP_SECONDS_MAX)


@pytest.mark.timeout(DEMO_SECONDS_MAX + STOP_SECONDS_MAX)
@pytest.mark.usefixtures("host_packages", "other_programs")
def test_demo_boots_guest_places_refuses_and_leaves_nothing_running(tmp_path: Path) -> None:
    # User folders may contain spaces and apostrophes.
    state = tmp_path / "it's my var"

    done = subprocess.run(
        [*DEVMODE, "demo", "--state", str(state)],
        capture_output=True,
        text=True,
        env=clean_environment(),
        timeout=DEMO_SECONDS_MAX,
        check=False,
    )

    text = done.stdout
    assert done.returncode == 0, text + done.stderr
    assert re.search(r"http://127.0.0.1:\d+/ answers 200 OK: .*<h1>hello</h1>", text), text
    assert re.search(r"The move took [\d.]+ s; the page did not answer for [\d.]+ s of them", text), text
    assert re.search(r"None of the 13 nodes can take it: [^.]* short of ", " ".join(text.split())), text
    assert "sufficient_" not in text
    assert re.search(r"oversold 0, lost 0, stuck 0, ledger differences 0", text), text
    assert text.splitlines()[-1].startswith("all well: a real guest")
    assert not list((state / "pid").iterdir())


def test_demo_on_a_machine_without_real_hosts_ends_by_saying_so(tmp_path: Path) -> None:
    command = ["setarch", "linux32", *DEVMODE, "demo", "--state", str(tmp_path / "var")]

    text = subprocess.check_output(command, text=True, env=clean_environment(), timeout=DEMO_SECONDS_MAX)

    reason, verdict = text.splitlines()[-2:]
    assert "use one with x86-64" in reason
    assert verdict.startswith("no real guest ran")
    assert "all well" not in text


@pytest.fixture
def running(tmp_path: Path) -> Iterator[tuple[subprocess.Popen[str], int, Path]]:
    port, state = free_port(), tmp_path / "var"
    process = start(state, port)
    yield process, port, state
    if process.poll() is None:
        process.terminate()
        process.wait(STOP_SECONDS_MAX)


def start(state: Path, port: int, hosts: str = "--no-hosts", **environment: str) -> subprocess.Popen[str]:
    log = state.with_suffix(".out")
    with log.open("w") as output:
        process = subprocess.Popen(
            [*DEVMODE, "run", "--state", str(state), "--port", str(port), hosts],
            stdout=output,
            stderr=subprocess.STDOUT,
            text=True,
            env=clean_environment() | environment,
        )
    wait_until(
        lambda: process.poll() is not None or "Ctrl-C stops everything" in log.read_text(),
        seconds=START_SECONDS_MAX,
        what="the control plane is up",
    )
    assert process.poll() is None, log.read_text()
    return process


def admin(state: Path, port: int) -> Client:
    return Client(f"http://127.0.0.1:{port}", key=(state / "admin.key").read_text().strip())


@pytest.mark.soak
def test_state_survives_stop_and_start(running: tuple[subprocess.Popen[str], int, Path]) -> None:
    process, port, state = running
    with admin(state, port) as caller:
        made = caller.request("POST", "/instances", {"name": "kept", "cpus": 1, "memory_mb": 1024, "disk_gb": 1})
        caller.request("PUT", "/nodes/sim-01", {"labels": {"rack": "z"}})
    members = family(psutil.Process(process.pid))

    process.send_signal(signal.SIGTERM)
    code = process.wait(STOP_SECONDS_MAX)
    left = [member for member in members if lives(member)]

    assert code == 0
    assert left == []

    again = start(state, port)
    with admin(state, port) as caller:
        found = caller.get(f"/instances/{made['uuid']}")
        labels = caller.get("/nodes/sim-01")["labels"]
    again.send_signal(signal.SIGINT)
    again.wait(STOP_SECONDS_MAX)

    assert (found["name"], found["node"]) == ("kept", made["node"])
    assert labels == {"rack": "z"}


def test_printed_commands_work_from_any_directory(
    running: tuple[subprocess.Popen[str], int, Path], tmp_path: Path
) -> None:
    _, port, state = running
    printed = [line.strip() for line in state.with_suffix(".out").read_text().splitlines()]
    commands = [line for line in printed if line.startswith(("fleet ", ". "))]
    away = tmp_path / "elsewhere"
    away.mkdir()
    clean = {
        "HOME": str(tmp_path),
        "PATH": os.defpath,
        "LC_ALL": "C.UTF-8",
        "PYTHONPYCACHEPREFIX": sys.pycache_prefix or "",
    }

    typed = subprocess.run(
        ["sh", "-ec", "\n".join(commands)],
        cwd=away,
        env=clean,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )

    assert len(commands) == 6
    assert (typed.returncode, typed.stderr) == (0, 3 * f"warning: {NO_REAL_GUEST}\n"), typed  # also from `explain`
    assert any(line.startswith("No real guest can run") for line in printed)
    assert "sim-11" in typed.stdout
    assert "running" in typed.stdout
    assert "node registered" in typed.stdout
    assert (state / "admin.key").read_text().strip() not in (state / "env.sh").read_text()
    scraper = {"Authorization": f"Bearer {(state / 'metrics.token').read_text().strip()}"}
    assert httpx.get(f"http://127.0.0.1:{port}/metrics", headers=scraper, timeout=60).status_code == 200


@pytest.mark.soak
def test_legacy_node_is_kept_while_it_has_instances(
    running: tuple[subprocess.Popen[str], int, Path],
) -> None:
    process, port, state = running
    name = this_machine_name()
    ask = {"name": "old", "cpus": 1, "memory_mb": 1024, "disk_gb": 1, "placement": {"node": name}}
    with admin(state, port) as caller:
        caller.request("POST", "/nodes", {"name": name, "backend": "simulated", "labels": {"kind": "real", "a": "b"}})
        caller.request("PUT", f"/nodes/{name}/metrics", {"metrics": METRICS})
        instance = f"/instances/{caller.request('POST', '/instances', ask)['uuid']}"
    members = family(psutil.Process(process.pid))
    process.terminate()
    assert process.wait(STOP_SECONDS_MAX) == 0
    assert not any(map(lives, members))

    again = start(state, port)

    with admin(state, port) as caller:
        node = caller.get(f"/nodes/{name}")
        caller.request("DELETE", instance)
        wait_until(lambda: caller.get(instance)["state"] == "deleted", seconds=60, what="the instance is deleted")
    again.terminate()
    again.wait(STOP_SECONDS_MAX)
    assert node["scheduling"] == "cordoned"
    assert node["labels"] == {"kind": "simulated", "a": "b"}

    last = start(state, port, "--hosts", PATH="")

    with admin(state, port) as caller:
        assert caller.send("GET", f"/nodes/{name}").status == 404
    assert "simulated nodes only, no real guests: this machine lacks" in state.with_suffix(".out").read_text()
    last.terminate()
    last.wait(STOP_SECONDS_MAX)


@pytest.mark.usefixtures("host_packages")
@pytest.mark.soak
def test_sigkill_leaves_nothing_running(tmp_path: Path) -> None:
    process = start(tmp_path / "var", free_port(), "--hosts")
    members = family(psutil.Process(process.pid))[1:]
    names = [member.name() for member in members]

    process.kill()
    process.wait(STOP_SECONDS_MAX)
    _gone, left = psutil.wait_procs(members, timeout=STOP_SECONDS_MAX)

    assert names.count("libvirtd") == 2
    assert [member for member in left if lives(member)] == []


@pytest.fixture
def port() -> Iterator[int]:
    """A port that is taken and refuses connections."""
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))
        yield holder.getsockname()[1]


def test_taken_port_is_named(port: int, tmp_path: Path) -> None:
    second = subprocess.run(
        [*DEVMODE, "run", "--state", str(tmp_path / "other"), "--port", str(port)],
        capture_output=True,
        text=True,
        env=clean_environment(),
        timeout=START_SECONDS_MAX,
        check=False,
    )

    assert second.returncode == 1
    assert f"port {port} on 127.0.0.1 is taken" in second.stdout


@pytest.mark.parametrize(
    ("flags", "named"),
    [
        (("--database-url", "mysql+pymysql://root@127.0.0.1:{port}/none"), "the ledger's database did not answer"),
        (("--database-url", "postgresql://127.0.0.1:{port}"), "accepted: a URL that begins with mysql+pymysql"),
        (("--redis-url", "redis://127.0.0.1:{port}/0"), "the queue's server did not answer"),
        (("--state", "{file}/var"), "file/var: Not a directory"),
        (("--ceph", "--reset"), "leave out --ceph or --no-hosts"),
    ],
)
def test_start_failure_is_explained(tmp_path: Path, flags: tuple[str, str], named: str, port: int) -> None:
    (tmp_path / "file").touch()
    flags = (flags[0], flags[1].format(port=port, file=tmp_path / "file"))
    done = subprocess.run(
        [*DEVMODE, "run", "--state", str(tmp_path / "var"), "--port", "0", "--no-hosts", *flags],
        capture_output=True,
        text=True,
        env=clean_environment(),
        timeout=START_SECONDS_MAX,
        check=False,
    )

    assert done.returncode == 1
    assert named in done.stdout
    assert "Traceback" not in done.stdout + done.stderr


@pytest.mark.parametrize("command", ["demo", "run"])
def test_foreign_files_in_state_folder_are_untouched(tmp_path: Path, command: str) -> None:
    for name in ("log", "tmp"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "precious").write_text("kept")

    done = subprocess.run(
        [*DEVMODE, command, "--state", str(tmp_path), "--port", "0"],
        capture_output=True,
        text=True,
        env=clean_environment(),
        timeout=START_SECONDS_MAX,
        check=False,
    )

    assert done.returncode == 1
    assert f"{tmp_path} holds log, tmp, and no control plane made them" in done.stdout
    assert all((tmp_path / name / "precious").read_text() == "kept" for name in ("log", "tmp"))


def test_invalid_port_is_usage_error() -> None:
    done = subprocess.run(
        [*DEVMODE, "run", "--port", "99999"],
        capture_output=True,
        text=True,
        env=clean_environment(),
        timeout=START_SECONDS_MAX,
        check=False,
    )

    assert done.returncode == 2
    assert "Usage: ./dev run" in done.stderr
    assert "Traceback" not in done.stderr
