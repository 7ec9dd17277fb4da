"""Addresses of Debian guests on two bridged networks with a real DHCP server, in the test's network namespace."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.hypervisor.system_libvirt import system_libvirt
from tests.libvirt_node import libvirt_node
from tests.provision import DNSMASQ, SSH, required
from tests.servers import wait_until
from tests.soak.debian_image import debian_image
from tests.soak.node_commands import BOOT_SECONDS_MAX, fleet, follow_console

COMMAND_SECONDS_MAX = 300
MAC = "02:00:00:12:34:56"
FIXED = (
    "dmz,address=198.51.100.50/24,gateway=198.51.100.1,dns=198.51.100.53,"
    f"address=2001:db8::50/64,gateway=2001:db8::1,mac={MAC}"
)
USER_DATA = """#cloud-config
locale: C.UTF-8
ssh_genkeytypes: [ed25519]
runcmd:
  - echo USER-DATA-RAN >/dev/ttyS0
"""
# libvirt only attaches guests to these bridges, so it knows no leases. The worker is outside, and cannot see bridges.
BRIDGES = """
ip link add name lan0 up type bridge
ip link add name dmz0 up type bridge
ip address add 192.0.2.1/24 dev lan0
ip address add 198.51.100.1/24 dev dmz0
ip address add 2001:db8::1/64 dev dmz0 nodad
for name in lan dmz; do
  echo "<network><name>$name</name><forward mode='bridge'/><bridge name='${name}0'/></network>" >/run/network.xml
  virsh --connect qemu:///system net-create /run/network.xml
done
"""


def run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


@contextmanager
def dhcp_server(enter: list[str], leases: Path) -> Iterator[None]:
    command = [
        *(*enter, str(required(DNSMASQ).path), "--no-daemon", "--conf-file=/dev/null", "--port=0"),
        *("--dhcp-range=192.0.2.100,192.0.2.199", "--dhcp-range=198.51.100.100,198.51.100.199"),
        f"--dhcp-leasefile={leases}",
    ]
    with subprocess.Popen(command) as server:
        try:
            yield
        finally:
            server.terminate()


@pytest.mark.timeout(3600)
def test_guest_has_its_fixed_addresses_and_its_fork_gets_others_from_dhcp(host_packages, hosts_folder, tmp_path):
    image = debian_image(12)
    key = tmp_path / "key"
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
    user_data = tmp_path / "user-data"
    user_data.write_text(USER_DATA)
    leases = tmp_path / "leases"

    with system_libvirt(host_packages, hosts_folder) as (host, uri):
        enter = ["nsenter", "--net", "--target", str(host.pid)]
        run(*enter, "--mount", "sh", "-ec", BRIDGES)
        settings = {
            "LIBVIRT_URI": uri,
            "NODE_NETWORKS": "lan=libvirt:lan,dmz=libvirt:dmz",
            "INSTANCES_PATH": str(hosts_folder / "node/guests"),
            "BLOBS_PATH": str(hosts_folder / "node"),
        }

        def ssh(address: str, command: str) -> str:
            options = ["-F", "none", "-i", key, "-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null"]
            return run(*enter, required(SSH).path, *options, f"root@{address}", command)

        def leased(mac: str) -> list[str]:
            return [line.split()[2] for line in leases.read_text().splitlines() if line.split()[1] == mac]

        def default_routes(address: str, family: str) -> dict[str, tuple[str, int]]:
            routes = json.loads(ssh(address, f"ip -json {family} route show default"))
            return {route["dev"]: (route["gateway"], route["metric"]) for route in routes}

        with dhcp_server(enter, leases), libvirt_node(host_packages, settings=settings) as node:

            def show(name: str) -> dict:
                return node.caller.request("GET", f"/instances/{name}")

            fleet(node, "image", "add", "debian", image)
            fleet(
                node,
                *("instance", "create", "web", "--image", "debian", "--memory", "512M", "--disk", "2G", "--wait"),
                *("--ssh-key", key.with_suffix(".pub"), "--user-data", user_data),
                *("--network", "lan", "--network", FIXED),
            )
            follow_console(node, "web", "USER-DATA-RAN")
            wait_until(lambda: "2001:db8::50" in show("web")["addresses"], seconds=BOOT_SECONDS_MAX, what="its agent")
            source = show("web")
            [source_address] = leased(source["mac_addresses"][0])

            assert source["addresses"] == [source_address, "198.51.100.50", "2001:db8::50"]
            assert MAC in fleet(node, "instance", "show", "web")
            assert ssh("198.51.100.50", "cat /sys/class/net/eth1/address").strip() == MAC
            assert "198.51.100.53" in ssh("2001:db8::50", "resolvectl dns eth1")
            assert default_routes(source_address, "-4") == {"eth0": ("192.0.2.1", 100), "eth1": ("198.51.100.1", 200)}
            assert default_routes(source_address, "-6") == {"eth1": ("2001:db8::1", 1024)}
            assert leased(MAC) == []

            machine_id = ssh(source_address, "sync; cat /etc/machine-id")
            fleet(node, "instance", "fork", "web", "--name", "copy", "--wait")
            follow_console(node, "copy", "USER-DATA-RAN")
            wait_until(lambda: len(show("copy")["addresses"]) == 2, seconds=BOOT_SECONDS_MAX, what="the fork's agent")
            fork = show("copy")
            [fork_address] = leased(fork["mac_addresses"][0])

            assert ssh(fork_address, "cat /etc/machine-id").strip() == fork["uuid"].replace("-", "")
            assert ssh(source_address, "cat /etc/machine-id") == machine_id
            assert sorted(fork["addresses"]) == [fork_address, *leased(fork["mac_addresses"][1])]
            assert set(fork["addresses"]).isdisjoint(source["addresses"])
            assert set(fork["mac_addresses"]).isdisjoint(source["mac_addresses"])
            assert default_routes(fork_address, "-4") == {"eth0": ("192.0.2.1", 100), "eth1": ("198.51.100.1", 200)}
            assert leased(source["mac_addresses"][0]) == [source_address]
            assert ssh(source_address, "hostname") == "web\n"
