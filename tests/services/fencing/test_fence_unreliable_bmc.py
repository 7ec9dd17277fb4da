"""Automatic recovery with the real fence_ipmilan and its own timeouts, against ipmi_sim on the loopback."""

import json
import shutil
import socket
import subprocess
from contextlib import closing

import pytest

from fleet.config.fence_file import read_fence_file
from fleet.ledger.nodes import fencings
from fleet.services.tasks import steps
from tests.deploy import images
from tests.servers import HOST
from tests.support.hosts.bmc import BMC, FENCE
from tests.support.rigs.fencing_site import FencingRig

pytestmark = pytest.mark.system

SWITCH = 'echo "$3" > /root/bmc/power'
TROUBLES = {
    "needs 30 s": (f"(sleep 30; {SWITCH}) > /dev/null 2>&1 &", ["done"]),
    "fails once": (f"mkdir /root/bmc/failed 2> /dev/null && exit 1; {SWITCH}", ["failed", "done"]),
}


@pytest.fixture
def site(tmp_path, mariadb_ledger_url, redis_url):
    with closing(FencingRig(tmp_path, mariadb_ledger_url, redis_url, node_count=4)) as site:
        site.prepare()
        yield site


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    root = tmp_path_factory.mktemp("ipmi")
    packages = images.further_packages(12, "fence-agents ipmitool openipmi")
    for package in packages.glob("*ipmi*.deb"):
        subprocess.run(["dpkg", "-x", package, root], check=True)
    # The hosts' image has this library, so it is not among the further packages.
    shutil.copy(images.preinstalled_root(12) / "usr/lib/x86_64-linux-gnu/libpopt.so.0", root / "usr/lib")
    return root / "usr"


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize("trouble", TROUBLES)
def test_node_is_fenced_and_evacuated(site, programs, monkeypatch, trouble):
    switch, states = TROUBLES[trouble]
    monkeypatch.setenv("LD_LIBRARY_PATH", f"{programs}/lib:{programs}/lib/x86_64-linux-gnu")
    with socket.socket(type=socket.SOCK_DGRAM) as free:
        free.bind((HOST, 0))
        port = free.getsockname()[1]
    folder = site.agent.folder
    for name, content in BMC.items():
        text = content.replace("6230", str(port)).replace(SWITCH, switch).replace("/root/bmc", str(folder))
        (folder / name).write_text(text)
    (folder / "chassis").chmod(0o700)
    options = FENCE["options"] | {"ipport": port, "ipmitool_path": f"{programs}/bin/ipmitool"}
    site.agent.file.write_text(json.dumps({"nodes": {"n1": FENCE | {"options": options}}}))
    site.devices = read_fence_file(site.agent.file)

    command = [programs / "bin/ipmi_sim", "-n", "-c", "lan.conf", "-f", "commands", "-s", "."]
    with subprocess.Popen(command, cwd=folder) as bmc:
        try:
            for _ in states:
                site.retry()
        finally:
            bmc.kill()

    last = fencings.listing(site.db, 1)[0]
    assert (site.fencing_states(), (folder / "power").read_text()) == (states, "0\n"), last.reason
    assert site.run(steps.get(site.context, last.task_id)).state == "done"
