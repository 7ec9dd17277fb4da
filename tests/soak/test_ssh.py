"""`fleet instance ssh`, and the commands that take `--tag`, with real guests."""

import subprocess

import pytest

pytestmark = pytest.mark.soak


def test_login_keeps_its_host_key_when_the_port_changes(trial, tmp_path):
    guest = trial.create("web", "--tag app=ssh")
    known_hosts = tmp_path / "known_hosts"

    def ssh(checking, command, typed=""):
        options = [f"-oUserKnownHostsFile={known_hosts}", f"-oStrictHostKeyChecking={checking}", "-oBatchMode=yes"]
        words = ["instance", "ssh", "web", "-i", trial.key, *options, "--", command]
        shell = ["sh", "-c", '. "$0"/env.sh; exec fleet "$@"', trial.state, *words]
        return subprocess.run(shell, input=typed, capture_output=True, text=True, check=False)

    first = ssh("accept-new", "hostname; cat; sync; exit 7", "typed")
    assert (first.returncode, first.stdout) == (7, "web\ntyped"), first.stderr

    [stopped] = trial.fleet("instance stop --tag app=ssh --wait")["items"]
    [snapshot] = trial.fleet("snapshot create --tag app=ssh --name cold --wait")["items"]
    assert (stopped["state"], snapshot["state"], snapshot["name"]) == ("stopped", "ready", "web-cold")
    trial.fleet("instance start --tag app=ssh --wait")
    guest.connect()

    assert ssh("yes", "hostname").stdout == "web\n"
    trial.fleet("snapshot delete web-cold")
    trial.fleet("instance delete --tag app=ssh --yes --wait")
