"""`fleet run --shared-storage` with AUTO_EVACUATE: the daemons of a host freeze while its real guest keeps running."""

import json
import subprocess
from contextlib import suppress

import psutil
import pytest

from fleet.trial.control_plane import command_path
from fleet.trial.embedded_hosts import power_switch
from tests.provision import SSH, required
from tests.servers import wait_until

pytestmark = pytest.mark.timeout(1200)
SECONDS_MAX = 300


@pytest.fixture
def state(tmp_path, host_packages):
    state = tmp_path / "var"
    log = tmp_path / "run.log"
    command = [command_path("fleet"), "run", "--shared-storage", "--port", "0", "--state", str(state)]
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as cluster:
        try:
            wait_until(
                lambda: (state / "env.sh").exists() or cluster.poll() is not None, seconds=SECONDS_MAX, what="the start"
            )
            assert cluster.poll() is None, log.read_text()
            yield state
        finally:
            cluster.terminate()


def processes(root, word):
    found = []
    for process in root.children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if any(word in argument for argument in process.cmdline()[:3]):
                found.append(process)
    return found


def test_guest_of_frozen_host_restarts_elsewhere_with_its_data(state, tmp_path):
    def fleet(words):
        script = f'. "$0"/env.sh; fleet --json {words}'
        done = subprocess.run(["sh", "-c", script, state], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return json.loads(done.stdout)

    def in_guest(script):
        """Return the output, or None while the guest does not answer."""
        host, _, port = fleet("instance show web").get("ports", {}).get("22", "").partition(":")
        options = [
            "-oBatchMode=yes",
            "-oStrictHostKeyChecking=no",
            "-oUserKnownHostsFile=/dev/null",
            "-oConnectTimeout=20",
        ]
        login = [required(SSH).path, "-F/dev/null", *options, "-i", key, "-p", port, f"root@{host}", script]
        done = subprocess.run(login, capture_output=True, text=True, check=False) if port else None
        return done.stdout.strip() if done and done.returncode == 0 else None

    key = tmp_path / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    # A node sends a sample each minute. The hosts report the load of the machine that runs the tests.
    settings = {"NODE_METRICS_MAX_AGE_SECONDS": 75, "FENCE_AFTER_SECONDS": 5, "SCHEDULER_TARGET_LOAD": 0}
    for name, value in {**settings, "AUTO_EVACUATE": "true"}.items():
        fleet(f"ctl set-config {name} {value}")
    assert fleet("node fence host-b --check")["power"] == "on"
    uuid = fleet(f"instance create web --image tiny --memory 128M --disk 1G --node host-b --ssh-key {key}.pub --wait")[
        "uuid"
    ]
    wait_until(lambda: in_guest("echo kept > /data/note && sync && echo ok"), seconds=SECONDS_MAX, what="the boot")
    host_b = psutil.Process(int((state / "pid/host-b.pid").read_text()))
    host_a = psutil.Process(int((state / "pid/host-a.pid").read_text()))
    (first,) = processes(host_b, f"guest={uuid}")

    daemons = [*processes(host_b, "bin/sf-worker"), *processes(host_b, "bin/sf-resources")]
    assert len(daemons) == 2
    for daemon in daemons:
        daemon.suspend()
    assert in_guest("cat /data/note") == "kept"

    def starts_on_host_a():
        second = processes(host_a, f"guest={uuid}")  # looked up first, so that an overlap cannot be missed
        assert not (second and first.is_running()), "the guest runs twice"
        return second

    wait_until(starts_on_host_a, seconds=SECONDS_MAX, what="the guest starts on host-a")
    assert not power_switch.is_on(state, "host-b")
    wait_until(lambda: in_guest("cat /data/note") == "kept", seconds=SECONDS_MAX, what="the guest answers")
    assert fleet("instance show web")["node"] == "host-a"

    assert power_switch.switch(state, "host-b", on=True)
    wait_until(lambda: fleet("node show host-b")["state"] == "active", seconds=SECONDS_MAX, what="host-b returns")
    host_b = psutil.Process(int((state / "pid/host-b.pid").read_text()))
    assert processes(host_b, f"guest={uuid}") == []
    fleet("ctl verify-ledger")
