"""`fleet run --ceph`: a guest's disk survives its host and a restart of the trial, but not a reset."""

import subprocess

import pytest

from fleet.trial.embedded_hosts import power_switch
from tests.servers import wait_until
from tests.support.programs.trial import SECONDS_MAX, running_trial

pytestmark = [pytest.mark.timeout(1200), pytest.mark.usefixtures("ceph_packages")]


def test_guest_boots_from_ceph(hosts_folder):
    """`test_ceph_18.py` runs this on Debian 13."""
    with running_trial(hosts_folder, "--ceph") as trial:
        assert trial.create("web", "--node host-b").run("hostname") == "web"
        assert trial.fleet("instance show web")["pool"] == "ceph"


@pytest.mark.usefixtures("host_packages")
def test_disk_survives_its_host_and_a_restart(hosts_folder):
    with running_trial(hosts_folder, "--ceph") as trial:
        assert "skip Ceph's blocklist" in (hosts_folder / "run.log").read_text()
        web = trial.create("web", "--node host-b")
        web.run("echo kept > /data/note && sync")
        listing = [trial.state / "ceph/bin/rbd", "-c", trial.state / "ceph/admin.conf", "ls", "vms"]
        assert web.uuid in subprocess.check_output(listing, text=True, timeout=SECONDS_MAX)

        trial.fleet("ctl set-config NODE_METRICS_MAX_AGE_SECONDS 75")  # a node sends a sample each minute
        trial.fleet("ctl set-config AUTO_EVACUATE true")
        trial.fleet("ctl set-config FENCE_AFTER_SECONDS 10")
        assert power_switch.freeze(trial.state, "host-b", frozen=True)
        wait_until(
            lambda: trial.fleet("instance show web")["node"] == "host-a",
            seconds=SECONDS_MAX,
            what="the evacuation",
            poll_seconds=5,
        )
        assert not power_switch.is_on(trial.state, "host-b")
        assert trial.guest("web").run("cat /data/note") == "kept"
        trial.fleet("ctl set-config AUTO_EVACUATE false")

    with running_trial(hosts_folder) as trial:
        assert trial.guest("web").run("cat /data/note") == "kept"
        assert trial.fleet("instance show web")["node"] == "host-a"
        trial.fleet("ctl verify-ledger")

    with running_trial(hosts_folder, "--reset") as trial:
        assert not (trial.state / "ceph").exists()
        assert "ceph" not in trial.fleet("node show host-a")["storage_pools"]
