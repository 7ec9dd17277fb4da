"""The steps of patch.yml for a host with Ceph's servers, on a real cluster and with the key that the manual creates."""

import json
import os
import runpy
import socket
import subprocess
from unittest.mock import patch

import pytest
import yaml

from tests.deploy.rendering import inventory
from tests.deploy.roots import PLAYBOOKS, playbook
from tests.servers import wait_until
from tests.soak.runbooks import blocks
from tests.support.storage.ceph import running_ceph

pytestmark = pytest.mark.system

OSD_ADDRESS = "127.0.0.2"  # of osd.1 and osd.2; the monitor and osd.0 have another
HOSTNAME = "#!/bin/sh\nif [ $# = 0 ]; then echo {name}; else echo {address}; fi\n"


@pytest.fixture(scope="module")
def cluster(ceph_packages):
    """All data is on osd.0, so the other two are ok to stop. The operator has set `noout` on osd.2."""
    with running_ceph(ceph_packages) as ceph:
        ceph.run("ceph", "config", "set", "osd", "osd_crush_initial_weight", "0")
        ceph.address = OSD_ADDRESS
        ceph.add_osd()
        ceph.add_osd()
        wait_until(lambda: len(osds_in(ceph, "up")) == 3, seconds=120, what="all OSDs are up", poll_seconds=0.5)
        ceph.run("ceph", "osd", "set-group", "noout", "osd.2")
        [create_key] = blocks("ceph-on-hosts.md", "Run Ceph on fleet's hosts")
        as_admin = {"PATH": f"{ceph.bin}:{os.environ['PATH']}", "CEPH_CONF": str(ceph.admin_config_file)}
        subprocess.run(["bash", "-ec", create_key], cwd=ceph.folder, env=as_admin, check=True)
        yield ceph


def osds_in(ceph, state):
    osds = json.loads(ceph.run("ceph", "osd", "dump", "--format", "json"))["osds"]
    return [osd["osd"] for osd in osds if state in osd["state"]]


def notes(ceph):
    return json.loads(ceph.run("ceph", "config-key", "dump", "fleet/"))


def step(name):
    return {"ansible.builtin.import_role": {"name": "sf_patch", "tasks_from": f"ceph_{name}"}}


@pytest.fixture
def play(cluster, tmp_path):
    def run(*tasks, name="elsewhere", address=OSD_ADDRESS, **variables):
        (tmp_path / "hostname").write_text(HOSTNAME.format(name=name, address=address))
        (tmp_path / "hostname").chmod(0o755)
        values = {
            "sf_ceph_conf": cluster.config_file.read_text(),
            "sf_patch_ceph_keyring": str(cluster.folder / "fleet-patch.keyring"),
            "sf_reboot_seconds": 60,
        }
        book = {
            "hosts": "all",
            "gather_facts": False,
            "any_errors_fatal": True,
            "environment": {"PATH": f"{tmp_path}:{cluster.bin}:{os.environ['PATH']}"},
            "tasks": [step("find"), *tasks],
        }
        (tmp_path / "book.yml").write_text(yaml.safe_dump([book]))
        hosts = inventory(tmp_path, [{}], ["control"], ansible_connection="local")
        return playbook(tmp_path / "book.yml", hosts, "-e", json.dumps(values | variables))

    return run


def test_flag_lasts_while_the_host_is_away_and_the_operators_stays(cluster, play):
    cluster.run("ceph", "config-key", "set", "fleet/noout/osd.0", "a run whose machine has died")
    cluster.run("ceph", "osd", "set-group", "noout", "osd.0")
    dump = cluster.folder / "dump.json"
    look = {"ansible.builtin.command": f"ceph -c {cluster.admin_config_file} osd dump -f json -o {dump}"}

    done = play(step("hold"), look, step("back"), step("release"))

    assert done.returncode == 0, done.output
    assert [osd["osd"] for osd in json.loads(dump.read_text())["osds"] if "noout" in osd["state"]] == [1, 2]
    assert (osds_in(cluster, "noout"), notes(cluster)) == ([2], {})


def test_needed_osd_ends_the_run_and_its_flag_goes_without_a_further_task(cluster, play):
    done = play(step("hold"), address="127.0.0.1", sf_patch_ceph_seconds=0)

    assert done.returncode != 0
    assert "unsafe to stop osd" in done.output
    wait_until(lambda: not notes(cluster), seconds=120, what="the flag is cleared", poll_seconds=0.5)
    assert osds_in(cluster, "noout") == [2]


def test_needed_monitor_is_refused(cluster):
    script = runpy.run_path(str(PLAYBOOKS / "roles/sf_patch/files/ceph_host.py"))
    settings = script["Settings"](
        keyring=str(cluster.folder / "fleet-patch.keyring"),
        conf=cluster.config_file.read_text(),
        hostname=socket.gethostname(),
        addresses=[],
        playbook_pid=0,
        run="test",
    )
    ceph = script["Ceph"](settings)
    ceph.osds = dict  # a host with only the monitor

    with patch.dict(os.environ, PATH=f"{cluster.bin}:{os.environ['PATH']}"):
        with pytest.raises(script["Refused"], match="not enough monitors"):
            script["hold"](ceph, settings)
        with pytest.raises(script["Refused"], match="EACCES"):
            ceph.run("config-key", "dump")


def test_host_with_servers_is_refused_without_the_key(play, tmp_path):
    reboot = {"ansible.builtin.command": f"touch {tmp_path}/rebooted"}

    done = play(step("hold"), reboot, sf_patch_ceph_keyring="")

    assert done.returncode != 0, done.output
    assert "Set sf_patch_ceph_keyring" in " ".join(done.output.split())
    assert not (tmp_path / "rebooted").exists()
