"""`fleet run --shared-storage` with AUTO_EVACUATE: the daemons of a host freeze while its real guest keeps running."""

import subprocess
from contextlib import suppress

import psutil
import pytest

from fleet.trial.control_plane import command_path
from fleet.trial.embedded_hosts import power_switch
from tests.servers import wait_until
from tests.support.programs.trial import SECONDS_MAX

pytestmark = pytest.mark.timeout(1200)


def processes(root, word):
    found = []
    for process in root.children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if any(word in argument for argument in process.cmdline()[:3]):
                found.append(process)
    return found


def test_guest_of_frozen_host_restarts_elsewhere_with_its_data(trial):
    state = trial.state
    # A node sends a sample each minute.
    settings = {"NODE_METRICS_MAX_AGE_SECONDS": 75, "FENCE_AFTER_SECONDS": 5, "AUTO_EVACUATE": "true"}
    for name, value in settings.items():
        trial.fleet(f"ctl set-config {name} {value}")
    assert trial.fleet("node fence host-b --check")["power"] == "on"
    web = trial.create("web", "--node host-b")
    web.run("echo kept > /data/note && sync")
    host_b = psutil.Process(int((state / "pid/host-b.pid").read_text()))
    host_a = psutil.Process(int((state / "pid/host-a.pid").read_text()))
    (first,) = processes(host_b, f"guest={web.uuid}")

    command = [command_path("fleet"), "power", "host-b", "freeze", "--state", state]
    subprocess.run(command, check=True)
    assert web.run("cat /data/note") == "kept"

    def starts_on_host_a():
        second = processes(host_a, f"guest={web.uuid}")  # looked up first, so that an overlap cannot be missed
        assert not (second and first.is_running()), "the guest runs twice"
        return second

    wait_until(starts_on_host_a, seconds=SECONDS_MAX, what="the guest starts on host-a")
    losses = {loss["loss"]: loss for loss in trial.fleet("capacity --survive node", exit_code=1)["items"]}
    assert losses["sim-01"]["not_recovered"]["reason"] == "not_in_file"
    assert {item["node"]: item["reason"] for item in trial.fleet("capacity")["items"]}["sim-01"] == "not_in_file"
    assert not power_switch.is_on(state, "host-b")
    web.connect()
    assert web.run("cat /data/note") == "kept"
    assert trial.fleet("instance show web")["node"] == "host-a"

    assert power_switch.switch(state, "host-b", on=True)
    wait_until(lambda: trial.fleet("node show host-b")["state"] == "active", seconds=SECONDS_MAX, what="host-b returns")
    host_b = psutil.Process(int((state / "pid/host-b.pid").read_text()))
    assert processes(host_b, f"guest={web.uuid}") == []
    trial.fleet("ctl verify-ledger")
