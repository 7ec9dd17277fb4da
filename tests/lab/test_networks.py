"""VLANs, the filter and rate limits. The tests reach each guest over `lan`; its second interface is on a VLAN."""

import contextlib
import json
from ipaddress import ip_interface

import pytest

from tests.lab.guests import COMMON_MODEL, Guest, cpu_model, created
from tests.lab.lab import wait_for

# Both have the same subnet, so only the VLANs keep their guests apart.
NETWORKS = {
    "red": "--on trunk-20 --subnet 203.0.113.0/24 --range 203.0.113.10-203.0.113.19",
    "blue": "--on trunk-21 --subnet 203.0.113.0/24 --range 203.0.113.20-203.0.113.29",
}
PINGS = 3
TRANSFER_SECONDS = 20  # a limit allows a burst of one second
PEER_ADDRESS = "198.51.100.1"
# Prints a port, on which it then sends or takes so many bytes. It runs natively: a second guest would be too slow.
PEER = f"""
import os, socket, sys
server = socket.create_server(("{PEER_ADDRESS}", 0))
print(server.getsockname()[1], flush=True)
if os.fork() == 0:
    os.closerange(0, 3)
    connection, _ = server.accept()
    if sys.argv[1] == "in":
        connection.sendall(bytes(int(sys.argv[2])))
    else:
        connection.makefile("rb").read(int(sys.argv[2]))
"""


@pytest.fixture(scope="module", autouse=True)
def networks(lab):
    with cpu_model(lab, COMMON_MODEL), contextlib.ExitStack() as stack:
        for name, options in NETWORKS.items():
            lab.fleet(f"network create {name} {options}")
            stack.callback(lab.fleet, f"network delete {name}")
        yield


@contextlib.contextmanager
def booted(lab, name, options):
    with created(lab, name, f"--network lan {options}") as guest:
        guest.wait_for_boot()
        yield guest


@pytest.fixture(scope="module")
def web(lab):
    with booted(lab, "web", "--network red --node h1") as guest:
        yield guest


@pytest.fixture(scope="module")
def neighbour(lab):
    with booted(lab, "neighbour", "--network red --node h2") as guest:
        yield guest


@pytest.fixture(scope="module")
def thief(lab):
    with booted(lab, "thief", "--network red --node h1") as guest:
        yield guest


def vlan_address(guest: Guest) -> str:
    [address] = guest.shown()["interfaces"][1]["addresses"]
    return str(ip_interface(address).ip)


def reaches(sender: Guest, address: str) -> bool:
    return sender.run(f"ping -c {PINGS} -W 10 {address} >/dev/null && echo yes || echo no") == "yes"


def echo_requests(guest: Guest, counter: str) -> int:
    names, values = guest.run("grep ^Icmp: /proc/net/snmp").splitlines()
    return int(values.split()[names.split().index(counter)])


def forged_packets_through(thief: Guest, victim: Guest, receiver: Guest) -> int:
    """The receiver counts them, because its replies go to the victim."""
    stolen = vlan_address(victim)
    target = vlan_address(receiver)
    # With a fixed entry, the packets leave even if the filter drops the thief's ARP.
    thief.run(f"arp -i eth1 -s {target} {receiver.run('cat /sys/class/net/eth1/address')}")
    assert reaches(thief, target)
    sent = echo_requests(thief, "OutEchos")
    received = echo_requests(receiver, "InEchos")
    thief.run(f"""
        ip addr add {stolen}/32 dev eth1
        ping -c {PINGS} -W 2 -I {stolen} {target}
        ip addr del {stolen}/32 dev eth1
    """)
    assert echo_requests(thief, "OutEchos") == sent + PINGS
    return echo_requests(receiver, "InEchos") - received


def host_of(guest: Guest):
    return guest.lab.hypervisors[guest.shown()["node"]]


def wait_for_filter(guest: Guest) -> None:
    """libvirt builds a port's rules in the chain `libvirt-J-PORT`, and renames it at the end."""
    host = host_of(guest)
    port = host.run(f"virsh domiflist {guest.uuid} | awk '/trunk-/ {{print $1}}'")
    wait_for(lambda: f"libvirt-I-{port}" in host.run("ebtables-save").split(), "the filter returns")


def measured_rate(guest: Guest, command: str, amount: int) -> float:
    """Per second of the guest's own clock."""
    clock = "cut -d ' ' -f 1 /proc/uptime"
    start, end = guest.run(f"set -e; {clock}; {command}; {clock}").split()
    rate = amount / (float(end) - float(start))
    print(f"{guest.name}: {command}: {rate:.2f} per second")
    return rate


def network_rate_mb(guest: Guest, direction: str, size_mb: int) -> float:
    port = guest.lab.site.run("python3", "-c", PEER, direction, str(size_mb * 2**20))
    # Both end when the peer closes the connection, so no byte is left in a buffer.
    scripts = {"in": "dd of=/dev/null bs=1M", "out": f"dd if=/dev/zero bs=1M count={size_mb} && cat"}
    return measured_rate(guest, f"nc {PEER_ADDRESS} {port} -e sh -c '{scripts[direction]}'", size_mb)


def set_limits(guest: Guest, options: str) -> None:
    host = host_of(guest)
    limits = f"virsh dumpxml {guest.uuid} | sed -n '/_sec>/p; /bound average/p'"
    before = host.run(limits)
    guest.lab.fleet(f"instance update {guest.name} {options}")
    wait_for(lambda: host.run(limits) != before, "the worker applies the limits")


def test_guests_reach_their_own_vlan_on_both_hosts_and_no_other(lab, web, neighbour):
    assert reaches(web, vlan_address(neighbour))

    with booted(lab, "stranger", "--network blue --node h2") as stranger:
        assert f"inet {vlan_address(stranger)}/24" in stranger.run("ip addr show eth1")
        assert not reaches(stranger, vlan_address(web))
        assert not reaches(stranger, vlan_address(neighbour))
        assert int(lab.h1.run("cat /sys/class/net/trunk.21/statistics/rx_packets")) > 0


def test_stolen_address_gets_no_packet_through_before_and_after_a_migration(lab, web, neighbour, thief):
    assert forged_packets_through(thief, neighbour, web) == 0
    boot_id = thief.boot_id()

    lab.complete("instance migrate thief --to h2")

    thief.assert_confined_kvm(lab.h2)
    assert thief.boot_id() == boot_id
    assert forged_packets_through(thief, neighbour, web) == 0


def test_network_rate_holds_in_both_directions_and_changes_while_the_guest_runs(web):
    # With small segments, a nested guest can be slower than its limit.
    web.run("echo 40 >/proc/sys/net/ipv4/tcp_min_tso_segs")

    set_limits(web, "--network-rate 2M")
    at_two = network_rate_mb(web, "in", 2 * TRANSFER_SECONDS)
    set_limits(web, "--network-rate 1M")
    at_one = [network_rate_mb(web, direction, TRANSFER_SECONDS) for direction in ("in", "out")]
    set_limits(web, "--network-rate 0")
    unlimited = [network_rate_mb(web, direction, TRANSFER_SECONDS) for direction in ("in", "out")]

    assert at_two == pytest.approx(2, rel=0.2)
    assert at_one == pytest.approx([1, 1], rel=0.2)
    assert min(unlimited) > 1.2


def test_disk_limits_hold(web):
    read = "dd if=/dev/vda of=/dev/null iflag=direct"

    set_limits(web, "--disk-iops 20")
    assert measured_rate(web, f"{read} bs=4k count=400", 400) == pytest.approx(20, rel=0.2)

    set_limits(web, "--disk-iops 0 --disk-rate 2M")
    assert measured_rate(web, f"{read} bs=256k count=160", 40) == pytest.approx(2, rel=0.2)


def test_filter_returns_whenever_nftables_flushes_it(web, neighbour, thief):
    host = host_of(thief)
    host.run("command -v nft || apt-get install -qq --no-install-recommends nftables")
    host.run("systemctl stop sf-firewall; nft flush ruleset")
    assert forged_packets_through(thief, neighbour, web) == PINGS
    host.run("systemctl start sf-firewall")
    wait_for_filter(thief)

    actions = [f"systemctl {action} nftables" for action in ("start", "reload", "restart", "stop")]
    for action in ("nft flush ruleset", *actions):
        host.run(action)
        wait_for_filter(thief)

        assert forged_packets_through(thief, neighbour, web) == 0, action


def test_vlans_and_filter_return_after_a_reboot(lab, web, neighbour, thief):
    host = host_of(thief)

    host.reboot()
    lab.wait_for_node(host.name)
    for guest in (web, neighbour, thief):
        guest.wait_for_boot()

    assert reaches(web, vlan_address(neighbour))
    assert forged_packets_through(thief, neighbour, web) == 0


@pytest.mark.parametrize(
    ("values", "refusal"),
    [
        ({"sf_vlans": {}}, "trunk-20 is no longer listed, but the guest"),
        ({"sf_vlans": {}, "sf_bridges": {"open": "eth2"}}, "trunk.20 uses eth2 already"),
        ({"sf_vlans": {"new": {"port": "eth1", "ids": [30]}}, "sf_bridges": {}}, "eth1 is a port of lan"),
    ],
)
@pytest.mark.usefixtures("web")
def test_playbook_refuses_what_would_cut_off_or_open_a_vlan(lab, values, refusal):
    done = lab.site.play("_check.yml", "--limit", "h1", "-e", json.dumps(values))

    assert done.returncode != 0
    assert refusal in done.output
