"""Child processes write a log, report failures and exit with their parent."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from fleet.trial import processes as module
from fleet.trial.control_plane import LocalControlPlane
from fleet.trial.processes import Processes, StartFailed
from tests.servers import wait_until

UP_SECONDS_MAX = 60
SLEEP = [sys.executable, "-c", "import time; print('up', flush=True); time.sleep(60)"]
BUSY = [sys.executable, "-c", "import time\nprint('up', flush=True)\nwhile time.process_time() < 60: pass"]
DEAF = [
    sys.executable,
    "-c",
    "import signal, time; signal.signal(signal.SIGTERM, signal.SIG_IGN); print('up', flush=True); time.sleep(60)",
]
PARENT = """
import os, sys, time
from pathlib import Path
from fleet.trial.processes import Processes
processes = Processes(Path(sys.argv[1]), dict(os.environ))
processes.start("child", [sys.executable, "-c", "import time; print('up', flush=True); time.sleep(60)"])
time.sleep(60)
"""


@pytest.fixture
def processes(tmp_path: Path) -> Iterator[Processes]:
    made = Processes(tmp_path, dict(os.environ))
    yield made
    made.stop(seconds=1.0)


def is_up(state: Path, name: str) -> bool:
    return "up" in (state / "log" / f"{name}.log").read_text()


def is_alive(pid: int) -> bool:
    try:
        status = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False
    return status.rpartition(")")[2].split()[0] != "Z"


def test_started_process_is_stopped_and_its_pid_file_is_gone(tmp_path: Path, processes: Processes) -> None:
    processes.start("sleeper", SLEEP)
    child = processes.children["sleeper"]
    pid_file = tmp_path / "pid" / "sleeper.pid"
    recorded = int(pid_file.read_text())
    processes.wait_until("it is up", lambda: is_up(tmp_path, "sleeper"), UP_SECONDS_MAX)

    killed = processes.stop()

    assert recorded == child.pid
    assert killed == []
    assert not is_alive(recorded)
    assert not pid_file.exists()


def test_unresponsive_process_is_killed_and_named(tmp_path: Path, processes: Processes) -> None:
    processes.start("deaf", DEAF)
    child = processes.children["deaf"]
    processes.wait_until("it is up", lambda: is_up(tmp_path, "deaf"), UP_SECONDS_MAX)

    killed = processes.stop(seconds=0.3)

    assert killed == ["deaf"]
    assert not is_alive(child.pid)


def test_failing_process_is_reported_with_end_of_its_log(processes: Processes) -> None:
    processes.start("failing", [sys.executable, "-c", "import sys; print('the disk is full'); sys.exit(3)"])

    with pytest.raises(StartFailed, match=r"(?s)failing ended with exit code 3.*the disk is full"):
        processes.wait_until("it answers", lambda: False, UP_SECONDS_MAX)


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Five polls without progress end a start."""
    monkeypatch.setattr(module, "USUAL_SECONDS", 0)
    monkeypatch.setattr(module, "NOTE_SECONDS", 0)
    monkeypatch.setattr(module, "SLOW_POLL_SECONDS", 0.01)
    monkeypatch.setattr(module, "STALLED_SECONDS_MAX", 0.05)


@pytest.mark.usefixtures("impatient")
def test_start_waits_while_the_late_child_works(tmp_path: Path, processes: Processes) -> None:
    processes.start("busy", BUSY)
    processes.wait_until("it is up", lambda: is_up(tmp_path, "busy"), UP_SECONDS_MAX)
    answers = iter([*[{"host-a": "busy"}] * 20, {}])
    notes: list[str] = []

    processes.await_start("send a first sample", lambda: next(answers), notes.append)

    assert notes[0].startswith("still waiting for host-a to send a first sample")


@pytest.mark.usefixtures("impatient")
def test_stalled_start_names_what_is_late_and_shows_only_its_log(processes: Processes) -> None:
    processes.start("idle", SLEEP)
    processes.start("other", SLEEP)

    with pytest.raises(StartFailed, match="for host-a to answer; nothing is happening") as failure:
        processes.await_start("answer", lambda: {"host-a": "idle"}, lambda _note: None)

    assert "idle.log" in str(failure.value)
    assert "other.log" not in str(failure.value)


def test_start_waits_for_a_new_sample_and_the_worker_of_an_active_real_host(
    tmp_path: Path, processes: Processes
) -> None:
    processes.start("host-a", SLEEP)
    plane = LocalControlPlane(state=tmp_path)
    plane.processes = processes
    plane._host_commands["host-a"] = SLEEP
    simulated = {"name": "sim-01", "state": "active", "sample_at": "today", "worker": None}
    sampled = {"name": "host-a", "state": "active", "sample_at": "today", "worker": None}
    reported = sampled | {"worker": {"version": "libvirt 9.0"}}
    earlier = reported | {"sample_at": "yesterday"}
    listings = [[simulated, host] for host in (earlier, earlier, sampled, sampled, sampled, reported)]
    caller = Mock(get_all=lambda _path: listings.pop(0))

    plane._await_nodes(caller, {"host-a", "sim-01"}, {"host-a": "yesterday"})

    assert listings == []


@pytest.mark.usefixtures("impatient")
def test_start_waits_for_an_idle_host_to_recover_from_a_slow_disk(tmp_path: Path, processes: Processes) -> None:
    processes.start("host-a", SLEEP)
    notes: list[str] = []
    plane = LocalControlPlane(state=tmp_path, progress=notes.append)
    plane.processes = processes
    plane._host_commands["host-a"] = SLEEP
    failed = {"name": "host-a", "state": "error", "sample_at": "today", "worker": {"version": "libvirt 9.0"}}
    listings = [*[[failed]] * 50, *[[failed | {"state": "active"}]] * 2]
    event = Mock(payload={"from": "created", "to": "error", "/a": "no answer (/a)"})
    caller = Mock(get_all=lambda _path: listings.pop(0), nodes=Mock(events=lambda *_, **__: iter([event])))

    plane._await_nodes(caller, {"host-a"}, {})

    assert listings == []
    assert notes[0].startswith("still waiting for host-a (no answer (/a)) to pass 3 write probes")


@pytest.mark.usefixtures("impatient")
def test_stalled_host_shows_its_processes_and_the_logs_of_its_daemons(tmp_path: Path, processes: Processes) -> None:
    processes.start("host-a", SLEEP)
    processes.wait_until("it is up", lambda: is_up(tmp_path, "host-a"), UP_SECONDS_MAX)
    processes.children["host-a"].send_signal(signal.SIGSTOP)
    (tmp_path / "log/host-a-sf-resources.log").write_text("service.awaited\n")

    with pytest.raises(StartFailed) as failure:
        processes.await_start("answer", lambda: {"host-a": "host-a"}, lambda _note: None)
    processes.kill("host-a")

    assert re.search(r"The processes of host-a: python\S* \(stopped\)", str(failure.value))
    assert "host-a-sf-resources.log:\n    service.awaited" in str(failure.value)


@pytest.mark.usefixtures("impatient")
def test_start_waits_while_only_a_thread_works(tmp_path: Path, processes: Processes) -> None:
    processes.start(
        "busy", [*BUSY[:2], f"import threading; threading.Thread(target=exec, args=({BUSY[2]!r},)).start()"]
    )
    processes.wait_until("it is up", lambda: is_up(tmp_path, "busy"), UP_SECONDS_MAX)
    answers = [{}, *[{"host-a": "busy"}] * 20]

    processes.await_start("send a first sample", answers.pop, lambda _note: None)

    assert answers == []


def test_wait_times_out(tmp_path: Path, processes: Processes) -> None:
    processes.start("sleeper", SLEEP)

    with pytest.raises(StartFailed, match=r"(?s)timed out after 0 s waiting until it answers.*sleeper.log"):
        processes.wait_until("it answers", lambda: False, 0.2)


def test_children_exit_when_parent_is_killed(tmp_path: Path) -> None:
    with subprocess.Popen([sys.executable, "-c", PARENT, str(tmp_path)]) as parent:
        pid_file = tmp_path / "pid" / "child.pid"
        wait_until(
            lambda: pid_file.exists() and bool(pid_file.read_text()) and is_up(tmp_path, "child"),
            seconds=UP_SECONDS_MAX,
            what="the child is up",
        )
        child = int(pid_file.read_text())

        os.kill(parent.pid, signal.SIGKILL)
        parent.wait(UP_SECONDS_MAX)

    wait_until(lambda: not is_alive(child), seconds=UP_SECONDS_MAX, what="the child has ended")
