"""The filter on real frames and real domains. libvirtd runs as root, in namespaces of its own."""

import os
import select
from dataclasses import replace
from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.libvirt.xml.filters import BASIC, FILTERS, put_filter
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.networks.interfaces import Interface, interfaces_of
from fleet.model.nodes.features import Feature
from tests.hypervisor.libvirt_driver import load_binding, open_driver
from tests.hypervisor.system_libvirt import system_libvirt
from tests.hypervisor.taps import arp, ethernet, icmpv6, in_network_of, open_tap, shell, tagged, udp
from tests.provision import IPTABLES, required

pytestmark = pytest.mark.system

UUID = "8d1c7b1e-0000-4000-8000-000000000001"
MAC = "0e:00:00:00:00:01"
OTHER_MAC = "0e:00:00:00:00:02"
OWN = "192.0.2.10"
FLOATING = "192.0.2.200"
OWN_V6 = "2001:db8::10"
LINK_LOCAL = "fe80::c00:ff:fe00:1"
NONE = "0.0.0.0"

PASSING = {
    "own IPv4": udp(MAC, OWN),
    "floating IPv4": udp(MAC, FLOATING),
    "own ARP": arp(MAC, MAC, OWN),
    "floating ARP": arp(MAC, MAC, FLOATING),
    "ARP probe": arp(MAC, MAC, NONE),
    "DHCP request": udp(MAC, NONE, 68, 67),
    "RARP": arp(MAC, MAC, NONE, 0x8035),
}
PASSING_WITH_IPV6 = {
    "own IPv6": udp(MAC, OWN_V6),
    "solicitation": icmpv6(MAC, LINK_LOCAL, 135),
    "duplicate detection": icmpv6(MAC, "::", 135),
    "neighbour advertisement": icmpv6(MAC, OWN_V6, 136),
}
DROPPED = {
    "foreign MAC": udp(OTHER_MAC, OWN),
    "foreign IPv4": udp(MAC, "192.0.2.11"),
    "IPv4 without a source": udp(MAC, NONE),
    "DHCP request from a foreign address": udp(MAC, "192.0.2.11", 68, 67),
    "ARP for the gateway": arp(MAC, MAC, "192.0.2.1"),
    "ARP with a foreign MAC": arp(MAC, OTHER_MAC, OWN),
    "DHCP answer": udp(MAC, OWN, 67, 68),
    "DHCP answer from another port": udp(MAC, OWN, 4000, 68),
    "DHCP relay": udp(MAC, OWN, 67, 67),
    "foreign IPv6": udp(MAC, "2001:db8::11"),
    "foreign link-local": icmpv6(MAC, "fe80::1", 136),
    "IPv6 without a source": udp(MAC, "::"),
    "DHCPv6 relay": udp(MAC, LINK_LOCAL, 547, 547),
    "DHCPv6 answer": udp(MAC, LINK_LOCAL, 4000, 546),
    "router advertisement": icmpv6(MAC, LINK_LOCAL, 134),
    "router advertisement behind options": icmpv6(MAC, LINK_LOCAL, 134, behind_options=True),
    "redirect": icmpv6(MAC, LINK_LOCAL, 137),
    "802.1Q": tagged(udp(MAC, OWN), 0x8100),
    "802.1ad": tagged(udp(MAC, OWN), 0x88A8),
    "router advertisement with a priority tag": tagged(icmpv6(MAC, LINK_LOCAL, 134), 0x8100, vlan=0),
    "another protocol": ethernet(MAC, 0x88B5, bytes(46)),
}
FRAMES = PASSING | PASSING_WITH_IPV6 | DROPPED
# The basic filter knows no address, so it lets these of `DROPPED` pass.
FROM_ANY_ADDRESS = {
    "foreign IPv4",
    "IPv4 without a source",
    "DHCP request from a foreign address",
    "ARP for the gateway",
    "foreign IPv6",
    "foreign link-local",
    "IPv6 without a source",
}


@pytest.fixture
def host(host_packages, hosts_folder):
    required(IPTABLES)
    libvirt = load_binding(host_packages)
    with system_libvirt(host_packages, hosts_folder) as (process, uri):
        in_network_of(process.pid, lambda: shell("ip link add br0 type bridge; ip link set br0 up"))
        yield process.pid, libvirt.open(uri), open_driver(uri, hosts_folder / "node", networks="lan=libvirt:lan")


def arriving(sender: int, receiver: int, frames: dict[str, bytes] = FRAMES) -> set[str]:
    last = arp(MAC, MAC, "192.0.2.9", 0x8035)
    for frame in (*frames.values(), last):
        os.write(sender, frame)
    seen = []
    while last not in seen:
        assert select.select([receiver], [], [], 10)[0], "the last frame has not arrived"
        seen.append(os.read(receiver, 2000))
    return {name for name, frame in frames.items() if frame in seen}


def bind(connection, *addresses: str, gateways: tuple[str, ...] = (), seed_version: int = 4):
    floating = (FLOATING,) if f"{OWN}/24" in addresses else ()
    interface = Interface(mac=MAC, addresses=addresses, gateways=gateways, floating=floating, filtered=True)
    return bind_filter_of(connection, interface, seed_version)


def bind_filter_of(connection, interface: Interface, seed_version: int = 4):
    owner = f"<owner><name>web</name><uuid>{UUID}</uuid></owner>"
    binding = ET.fromstring(f"<filterbinding>{owner}<portdev name='guest'/><mac address='{MAC}'/></filterbinding>")
    put_filter(binding, interface, seed_version)
    return connection.nwfilterBindingCreateXML(ET.tostring(binding, encoding="unicode"))


def test_only_frames_from_own_addresses_pass(host, request):
    pid, connection, driver = host
    taps = in_network_of(pid, lambda: [open_tap(name, "br0") for name in ("guest", "peer")])
    request.addfinalizer(lambda: [os.close(tap) for tap in taps])
    assert Feature.FILTER in driver.abilities().features
    assert arriving(*taps) == FRAMES.keys()

    binding = bind(connection, f"{OWN}/24")
    assert arriving(*taps) == PASSING.keys()

    binding.delete()
    bind(connection, f"{OWN}/24", f"{OWN_V6}/64")
    assert arriving(*taps) == PASSING.keys() | PASSING_WITH_IPV6.keys()


def test_basic_filter_passes_any_address_but_no_other_mac_and_no_server(host, request):
    pid, connection, driver = host
    guest, peer = in_network_of(pid, lambda: [open_tap(name, "br0") for name in ("guest", "peer")])
    request.addfinalizer(lambda: [os.close(tap) for tap in (guest, peer)])
    assert Feature.FILTER in driver.abilities().features
    offers = {"SLAAC": icmpv6(OTHER_MAC, "fe80::1", 134), "DHCP": udp(OTHER_MAC, "192.0.2.1", 67, 68)}

    bind_filter_of(connection, Interface(mac=MAC, basic_filter=True))

    assert arriving(guest, peer) == {*PASSING, *PASSING_WITH_IPV6, *FROM_ANY_ADDRESS}
    assert arriving(peer, guest, offers) == offers.keys()


def test_basic_filter_follows_the_record_of_a_guest_that_names_no_network(host, monkeypatch):
    def is_filtered():
        return "-j DROP" in in_network_of(pid, lambda: shell("ebtables-save -t nat"))

    monkeypatch.setattr("fleet.hypervisor.libvirt.driver.GUEST_SECONDS", 60)  # a worker would write again
    pid, connection, driver = host
    connection.networkCreateXML("<network><name>lan</name><forward mode='bridge'/><bridge name='br0'/></network>")
    request = {"basic_filters": [0]}
    spec = DomainSpec(uuid=UUID, name="web", cpus=1, memory_mb=64, disk_gb=1, request=request)
    driver.create(replace(spec, interfaces=interfaces_of(UUID, request)))
    assert is_filtered()

    driver.write_record(UUID, replace(spec.record, request={}))
    assert not is_filtered()
    driver.write_record(UUID, spec.record)
    assert is_filtered()

    driver.stop(UUID, force=True)
    connection.nwfilterLookupByName(BASIC).undefine()
    driver.start(UUID)
    assert is_filtered()


def test_guest_of_version_5_gets_no_offer_of_an_address_that_would_not_pass(host, request):
    pid, connection, driver = host
    guest, peer = in_network_of(pid, lambda: [open_tap(name, "br0") for name in ("guest", "peer")])
    request.addfinalizer(lambda: [os.close(tap) for tap in (guest, peer)])
    assert Feature.FILTER in driver.abilities().features
    offers = {"SLAAC": icmpv6(OTHER_MAC, "fe80::1", 134), "DHCP": udp(OTHER_MAC, "192.0.2.1", 67, 68)}
    slaac = {"SLAAC address": udp(MAC, "2001:db8::c00:ff:fe00:1")}
    both = PASSING.keys() | PASSING_WITH_IPV6.keys()
    without_ipv4 = {"ARP probe", "DHCP request", "RARP", *PASSING_WITH_IPV6}

    for addresses, gateways, received, sent in (
        ([f"{OWN}/24"], (), {"DHCP"}, PASSING.keys()),
        ([f"{OWN_V6}/64"], ("fe80::1",), set(), without_ipv4),
        ([f"{OWN}/24", f"{OWN_V6}/64"], ("fe80::1",), {"DHCP"}, both),
        ([f"{OWN}/24", f"{OWN_V6}/64"], (), {"SLAAC", "DHCP"}, both | slaac.keys()),
    ):
        binding = bind(connection, *addresses, gateways=gateways, seed_version=5)
        assert arriving(peer, guest, offers) == received
        assert arriving(guest, peer, FRAMES | slaac) == sent
        binding.delete()


@pytest.mark.parametrize("card", ["virtio", "e1000e"])
def test_filter_follows_the_record_while_the_guest_runs_and_across_a_start(host, monkeypatch, card):
    def request_with(**settings):
        lan = {"automatic": {"addresses": [f"{OWN}/24"]}, **settings}
        return {"networks": ["lan"], "interfaces": {"lan": lan}, "virtual_hardware": {"nic_model": card}}

    def allowed():
        rules = in_network_of(pid, lambda: shell("ebtables -t nat -L")).split()
        return {OWN, FLOATING}.intersection(rules)

    def write(**settings):
        driver.write_record(UUID, replace(spec.record, request=request_with(**settings)))

    monkeypatch.setattr("fleet.hypervisor.libvirt.driver.GUEST_SECONDS", 60)  # a worker would write again
    pid, connection, driver = host
    connection.networkCreateXML("<network><name>lan</name><forward mode='bridge'/><bridge name='br0'/></network>")
    request = request_with(filtered=True)
    spec = DomainSpec(uuid=UUID, name="web", cpus=2, memory_mb=64, disk_gb=1, networks=("lan",), request=request)
    driver.create(replace(spec, interfaces=interfaces_of(UUID, request)))
    assert allowed() == {OWN}

    write(filtered=False)
    assert allowed() == set()
    write(filtered=True, floating=[FLOATING])
    assert allowed() == {OWN, FLOATING}

    driver.stop(UUID, force=True)
    for name in FILTERS:
        connection.nwfilterLookupByName(name).undefine()
    driver.start(UUID)
    assert allowed() == {OWN, FLOATING}
