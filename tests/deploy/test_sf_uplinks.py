"""The role's script sf-uplinks, on real links in a network namespace."""

import json
import os
import shutil
import subprocess
from pathlib import Path
from socket import NETLINK_ROUTE

import psutil
import pytest

from fleet.measure.network_problem import read_network_problem
from fleet.model.networks.network import parse_networks
from fleet.sysfs.bridges import missing_uplink
from tests.deploy.roots import PLAYBOOKS
from tests.provision import IP, cannot_run, required
from tests.servers import wait_until

pytestmark = pytest.mark.system

FILES = PLAYBOOKS / "roles/sf_hypervisor/files"
VLANS = [{"bridge": "trunk-20", "device": "trunk.20", "port": "bond0", "id": 20}]
HOST = "mount -t tmpfs run /run; mount -t sysfs sysfs /sys; echo ready; exec {script}"
# Not every kernel has VLANs. A macvlan also vanishes with its port, and starts with the port's MTU.
IP_WITHOUT_VLANS = """#!/bin/sh
case "$*" in *"type vlan id"*) set -- $(echo "$*" | sed 's/type vlan id.*/type macvlan/') ;; esac
exec {ip} "$@"
"""


class Host:
    def __init__(self, pid, environment):
        self._enter = ["nsenter", f"--target={pid}", "--net", "--mount"]
        self._environment = environment
        self.devices = Path(f"/proc/{pid}/root/sys/class/net")

    def run(self, script, stdin=""):
        command = [*self._enter, "sh", "-ec", script]
        return subprocess.check_output(command, input=stdin, text=True, env=self._environment)

    def apply(self, vlans):
        self.run(f"{FILES}/sf-vlans apply", json.dumps(vlans))

    def add_port(self, name):
        self.run(f"ip link add {name} type veth peer name {name}-peer")

    def add_bridge(self, name, port):
        """Do what the unit of a bridge does."""
        self.add_port(port)
        self.run(f"ip link add {name} up type bridge; ip link set {name} alias 'fleet uplink {port}'")
        self.wait_for_uplink(name)

    def missing_uplink(self, bridge):
        return missing_uplink(bridge, self.devices)

    def wait_for_uplink(self, bridge):
        wait_until(lambda: self.missing_uplink(bridge) is None, seconds=30, what=f"the uplink of {bridge}")

    def wait_for_problem(self, bridge, problem):
        networks = parse_networks(f"lan=bridge:{bridge}")
        wait_until(
            lambda: read_network_problem(networks, self.devices, self.devices / "none") == problem,
            seconds=30,
            what=f"the problem is {problem}",
        )

    def link(self, name):
        return json.loads(self.run(f"ip -json link show dev {name}"))[0]


def monitors_links(pid):
    """Until then, the script would notice a change only with its repair after a quiet minute."""
    sockets = [line.split() for line in Path(f"/proc/{pid}/net/netlink").read_text().splitlines()[1:]]
    return any(int(protocol) == NETLINK_ROUTE and int(groups, 16) for _, protocol, _, groups, *_ in sockets)


@pytest.fixture
def host(tmp_path):
    if os.geteuid() != 0:
        cannot_run("only root can create links")
    (tmp_path / "ip").write_text(IP_WITHOUT_VLANS.format(ip=required(IP).path))
    (tmp_path / "ip").chmod(0o755)
    environment = {"PATH": f"{tmp_path}:/usr/sbin:/usr/bin"}
    namespaces = [shutil.which("unshare"), "--net", "--mount", "--pid", "--kill-child"]
    command = [*namespaces, "sh", "-ec", HOST.format(script=FILES / "sf-uplinks")]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment) as process:
        try:
            assert process.stdout.readline() == b"ready\n"
            wait_until(lambda: monitors_links(process.pid), seconds=60, what="the monitor of the links")
            yield Host(process.pid, environment)
        finally:
            for init in psutil.Process(process.pid).children():
                init.kill()


def test_vlan_and_port_return_to_their_bridges_when_the_port_is_created_anew(host):
    host.add_port("bond0")
    host.apply(VLANS)
    host.add_bridge("br0", "eno2")
    assert host.missing_uplink("trunk-20") is None

    host.run("ip link delete bond0; ip link delete eno2")
    assert (host.missing_uplink("trunk-20"), host.missing_uplink("br0")) == ("trunk.20", "eno2")
    host.add_port("bond0")
    host.add_port("eno2")

    wait_until(lambda: "UP" in host.link("eno2")["flags"], seconds=30, what="the port is up")
    host.wait_for_uplink("trunk-20")
    wait_until(lambda: "UP" in host.link("trunk.20")["flags"], seconds=30, what="the VLAN is up")
    assert (host.link("trunk.20")["link"], host.link("eno2")["master"]) == ("bond0", "br0")
    host.run("ip link set bond0 mtu 9000")
    wait_until(lambda: host.link("trunk-20")["mtu"] == 9000, seconds=30, what="the port's MTU")


def test_repair_undoes_nothing_that_the_operator_or_a_roll_out_has_done(host):
    removed = {"bridge": "trunk-21", "device": "trunk.21", "port": "bond1", "id": 21}
    host.add_port("bond0")
    host.add_port("bond1")
    host.apply([removed])
    host.apply(VLANS)
    host.add_bridge("br0", "eno2")

    host.run("ip link set bond0 down; ip address add 192.0.2.1/24 dev eno2; ip link set eno2 nomaster")
    for later in ("br1", "br2"):  # the second repair begins after the first has ended
        host.add_bridge(later, f"{later}-port")

    assert "UP" not in host.link("bond0")["flags"]
    assert host.missing_uplink("br0") == "eno2"
    assert not (host.devices / "trunk.21").exists()


def test_node_reports_an_uplink_without_a_carrier_although_a_guest_keeps_the_bridge_up(host):
    host.add_bridge("br0", "eno2")
    host.add_port("guest")
    host.run("ip link set guest master br0 up; ip link set guest-peer up; ip link set eno2-peer up")
    host.wait_for_problem("br0", None)

    for cut, repair in (("eno2-peer down", "eno2-peer up"), ("eno2 down", "eno2 up")):
        host.run(f"ip link set {cut}")
        host.wait_for_problem("br0", "the uplink eno2 has no carrier")
        host.run(f"ip link set {repair}")
        host.wait_for_problem("br0", None)


def test_bridge_that_names_no_uplink_needs_a_carrier_only_on_a_link_to_hardware(host):
    host.add_port("guest")
    host.run("ip link add own up type bridge; ip link set guest master own up")
    host.wait_for_problem("own", None)

    host.add_port("eno3")
    host.run("ip link set eno3 up; ip link add link eno3 name eno3.20 up master own type vlan id 20")
    host.wait_for_problem("own", "the uplink eno3.20 has no carrier")
    host.run("ip link set eno3-peer up")
    host.wait_for_problem("own", None)
