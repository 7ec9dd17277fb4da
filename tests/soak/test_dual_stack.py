"""Debian guests with each network stack, on a filtered network with IPv4 and IPv6 whose router advertises a prefix.

The router, the name servers and the peer are in libvirt's network namespace. The peer's addresses are outside the
guest's subnets, so the guest needs its gateways to reach them.
"""

import json
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.hypervisor.system_libvirt import system_libvirt
from tests.libvirt_node import libvirt_node
from tests.provision import DNSMASQ, IPTABLES, SSH, required
from tests.servers import wait_until
from tests.soak.debian_image import debian_image
from tests.soak.node_commands import BOOT_SECONDS_MAX, fleet

OLD_DNS = "192.0.2.53"
NEW_DNS = "192.0.2.54"
NETWORK = (
    "network create prod --on lan --subnet 192.0.2.0/24 --gateway 192.0.2.1 --range 192.0.2.10-192.0.2.20 "
    "--subnet 2001:db8::/64 --gateway 2001:db8::1 --range 2001:db8::10-2001:db8::20 "
    f"--exclude 192.0.2.10 --dns {OLD_DNS}"
)
USER_DATA = """#cloud-config
locale: C.UTF-8
ssh_genkeytypes: [ed25519]
"""
SITE = f"""
ip link add name lan0 address 02:00:00:00:00:01 up type bridge
for address in 192.0.2.1 192.0.2.2 {OLD_DNS} {NEW_DNS}; do ip address add $address/24 dev lan0; done
for address in 2001:db8::1 2001:db8::2; do ip address add $address/64 dev lan0 nodad; done
ip address add 203.0.113.9/32 dev lo
ip address add 2001:db8:ffff::9/128 dev lo
echo "<network><name>lan</name><forward mode='bridge'/><bridge name='lan0'/></network>" >/run/network.xml
virsh --connect qemu:///system net-create /run/network.xml
"""
ROUTER = ("--port=0", "--interface=lan0", "--enable-ra", "--ra-param=lan0,4,600", "--dhcp-range=2001:db8::,ra-only")
PEER = """
import socket
server = socket.create_server(("::", 7000), family=socket.AF_INET6, dualstack_ipv6=True)
while True:
    connection, (source, *_) = server.accept()
    with connection:
        connection.sendall(source.removeprefix("::ffff:").encode())
"""
# Runs in the guest. Each name server answers `resolver.example` with its own address.
PROBE = """
import json, pathlib, socket, subprocess, sys

def ip(*words):
    return json.loads(subprocess.check_output(["ip", "-json", *words]))

def source_seen_by_peer(family):
    address = socket.getaddrinfo("peer.example", 7000, family)[0][4][:2]
    with socket.create_connection(address, timeout=60) as connection:
        return connection.recv(100).decode()

print(json.dumps({
    "services": [name for name in sys.argv[1:] if subprocess.call(["systemctl", "-q", "is-active", name]) == 0],
    "addresses": [one["local"] for one in ip("address", "show", "eth0")[0]["addr_info"] if one["scope"] == "global"],
    "gateways": [route["gateway"] for family in ("-4", "-6") for route in ip(family, "route", "show", "default")],
    "seen_by_peer": [source_seen_by_peer(family) for family in (socket.AF_INET, socket.AF_INET6)],
    "name_server": socket.gethostbyname("resolver.example"),
    "host_key": pathlib.Path("/etc/ssh/ssh_host_ed25519_key.pub").read_text(),
}))
"""


class Guest(NamedTuple):
    service: str
    addresses: list[str]


GUESTS = {
    "netplan": Guest("systemd-networkd", ["192.0.2.11", "2001:db8::10"]),
    "network-manager": Guest("NetworkManager", ["192.0.2.12", "2001:db8::11"]),
    "ifupdown": Guest("networking", ["192.0.2.13", "2001:db8::12"]),
}


@dataclass(frozen=True)
class Site:
    libvirt_uri: str
    enter: list[str]
    key: Path
    router_log: Path

    def ssh(self, guest: Guest, command: str) -> subprocess.CompletedProcess[str]:
        options = ["-F", "none", "-i", self.key, "-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null"]
        words = [*self.enter, required(SSH).path, *options, "-oBatchMode=yes", f"root@{guest.addresses[0]}", command]
        return subprocess.run(words, capture_output=True, text=True, timeout=BOOT_SECONDS_MAX, check=False)

    def advertisements(self) -> int:
        return self.router_log.read_text().count("RTR-ADVERT(lan0) 2001:db8::")

    def probe_after_boot(self, guest: Guest) -> dict:
        wait_until(
            lambda: self.ssh(guest, "true").returncode == 0,
            seconds=BOOT_SECONDS_MAX,
            what=f"SSH of {guest}",
            poll_seconds=5,
        )
        printed = self.ssh(guest, "cloud-init status --wait --format json").stdout
        status = json.loads(printed[printed.index("{") :])
        assert (status["status"], status["errors"]) == ("done", []), guest
        # Only this deprecated key gives NetworkManager and ifupdown an IPv6 gateway.
        complaints = [text for texts in status["recoverable_errors"].values() for text in texts]
        assert [text for text in complaints if "`gateway6` is deprecated" not in text] == [], guest
        # A guest that accepts the prefix has finished its duplicate detection before the second advertisement.
        awaited = self.advertisements() + 2
        wait_until(lambda: self.advertisements() >= awaited, seconds=120, what="the router's advertisements")
        probed = self.ssh(guest, shlex.join(["python3", "-c", PROBE, *(one.service for one in GUESTS.values())]))
        print(guest.service, probed.stdout)  # with -s, a slow run shows its progress
        assert probed.returncode == 0, probed.stderr + self.ssh(guest, "ip address; ip route; ip -6 route").stdout
        return json.loads(probed.stdout)


@contextmanager
def running(command: list[str], log: Path) -> Iterator[None]:
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            yield
        finally:
            process.terminate()


@pytest.fixture
def site(host_packages, hosts_folder, tmp_path):
    required(IPTABLES)
    key = tmp_path / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True, timeout=60)
    with system_libvirt(host_packages, hosts_folder) as (host, uri), ExitStack() as servers:
        enter = ["nsenter", "--net", "--target", str(host.pid)]
        subprocess.run([*enter, "--mount", "sh", "-ec", SITE], check=True, timeout=300)
        dnsmasq = [*enter, str(required(DNSMASQ).path), "--no-daemon", "--conf-file=/dev/null", "--no-resolv"]
        router_log = tmp_path / "router.log"
        servers.enter_context(running([*dnsmasq, *ROUTER, "--leasefile-ro"], router_log))
        for address in (OLD_DNS, NEW_DNS):
            listen = ["--bind-interfaces", f"--listen-address={address}", "--local=/example/"]
            names = [
                f"--host-record=resolver.example,{address}",
                "--host-record=peer.example,203.0.113.9,2001:db8:ffff::9",
            ]
            servers.enter_context(running([*dnsmasq, *listen, *names], tmp_path / f"{address}.log"))
        servers.enter_context(running([*enter, sys.executable, "-c", PEER], tmp_path / "peer.log"))
        yield Site(libvirt_uri=uri, enter=enter, key=key, router_log=router_log)


@pytest.mark.timeout(5400)
def test_guests_reach_a_peer_and_follow_their_network_at_a_restart(site, host_packages, hosts_folder, tmp_path):
    images = {stack: debian_image(13, stack) for stack in GUESTS}
    user_data = tmp_path / "user-data"
    user_data.write_text(USER_DATA)
    settings = {
        "LIBVIRT_URI": site.libvirt_uri,
        "NODE_NETWORKS": "lan=libvirt:lan",
        "INSTANCES_PATH": str(hosts_folder / "node/guests"),
        "BLOBS_PATH": str(hosts_folder / "node"),
    }
    with libvirt_node(host_packages, settings=settings) as node:
        fleet(node, *NETWORK.split())
        for stack, image in images.items():
            fleet(node, "image", "add", stack, image)
            fleet(
                node,
                *("instance", "create", stack, "--image", stack, "--memory", "512M", "--disk", "2G", "--wait"),
                *("--ssh-key", site.key.with_suffix(".pub"), "--user-data", user_data, "--network", "prod"),
            )
        interfaces = node.caller.request("GET", "/networks/prod/interfaces")["items"]
        assert [interface["filtered"] for interface in interfaces] == [True] * len(GUESTS)

        first_boot = {stack: site.probe_after_boot(guest) for stack, guest in GUESTS.items()}

        fleet(node, "network", "update", "prod", "--dns", NEW_DNS, "--gateway", "192.0.2.2", "--gateway", "2001:db8::2")
        for stack in GUESTS:
            fleet(node, "instance", "stop", stack, "--wait")
        for stack in GUESTS:
            fleet(node, "instance", "start", stack, "--wait")
        second_boot = {stack: site.probe_after_boot(guest) for stack, guest in GUESTS.items()}

    expected = {
        stack: {
            "services": [guest.service],
            "addresses": guest.addresses,
            "gateways": ["192.0.2.1", "2001:db8::1"],
            "seen_by_peer": guest.addresses,
            "name_server": OLD_DNS,
            "host_key": first_boot[stack]["host_key"],
        }
        for stack, guest in GUESTS.items()
    }
    assert first_boot == expected
    changed = {"name_server": NEW_DNS, "gateways": ["192.0.2.2", "2001:db8::2"]}
    assert second_boot == {stack: found | changed for stack, found in expected.items()}
