"""A real guest joins and leaves bridges. libvirtd runs as root, in namespaces of its own."""

from dataclasses import replace
from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.libvirt.boot.guest_files import seed
from fleet.model.domains.domain import GuestTraits
from fleet.model.networks.interfaces import interfaces_of
from tests.hypervisor.libvirt_driver import load_binding, open_driver, put_tiny
from tests.hypervisor.single_guest import BOOT_SECONDS_MAX, EMPTY, UUID
from tests.hypervisor.system_libvirt import system_libvirt
from tests.hypervisor.taps import in_network_of, shell
from tests.provision import IPTABLES, required
from tests.servers import wait_until
from tests.support.guests.cloud_init import files_of

pytestmark = pytest.mark.system

USER_DATA = "#!/bin/sh\nip -o link; ip -o address; ping -c 1 192.0.2.1; echo the end\n"
PROD = {"slot": 1, "automatic": {"addresses": ["192.0.2.10/24"]}, "filtered": True}
BRIDGE = "ip link add br0 mtu 1450 type bridge; ip address add 192.0.2.1/24 dev br0; ip link set br0 up"


def record(revision, **settings):
    return replace(EMPTY.record, revision=revision, request={"networks": list(settings), "interfaces": settings})


def test_guest_boots_on_its_new_network_with_the_mtu_of_the_bridge(
    host_packages, hosts_folder, tiny_image, monkeypatch
):
    def stored():
        return ET.fromstring(connection.lookupByUUIDString(UUID).XMLDesc(libvirt.VIR_DOMAIN_XML_INACTIVE))

    def buses():
        return [address.get("bus") for address in stored().iterfind("devices/interface/address")]

    def ports():
        return len(stored().findall("devices/controller[@model='pcie-root-port']"))

    def console():
        return driver.console(UUID, 0, 100_000).content.decode(errors="replace")

    required(IPTABLES)
    libvirt = load_binding(host_packages)
    node = hosts_folder / "node"
    with system_libvirt(host_packages, hosts_folder) as (process, uri):
        in_network_of(process.pid, lambda: shell(BRIDGE))
        monkeypatch.setattr(
            "fleet.hypervisor.libvirt.network.mtu.DEVICES", node / f"/proc/{process.pid}/root/sys/class/net"
        )
        connection = libvirt.open(uri)
        driver = open_driver(uri, node, networks="user=user,prod=bridge:br0")
        spec = replace(EMPTY, memory_mb=160, boot=put_tiny(tiny_image, node), user_data=USER_DATA, starts=False)
        driver.create(replace(spec, interfaces=interfaces_of(UUID, {}), seed_utc_offset_seconds=0))
        (first_bus,) = buses()
        first_ports = ports()

        both = record(1, prod=PROD, user={"slot": 0})
        assert driver.change_networks(UUID, both)
        assert (buses()[1], ports()) == (first_bus, first_ports + 1)
        only_prod = record(2, prod=PROD)
        assert driver.change_networks(UUID, only_prod)
        assert not driver.change_networks(UUID, both), "it is outdated"

        (interface,) = interfaces_of(UUID, only_prod.request)
        on_next_node = seed(
            uuid=UUID,
            name="web",
            ssh_keys=(),
            user_data=USER_DATA,
            mac_addresses=[interface.mac],
            interfaces=[interface],
        )
        assert (node / "guests" / UUID / "seed.iso").read_bytes() == on_next_node
        assert b"set-name: eth1" in on_next_node
        assert b"when: [boot" in on_next_node

        driver.start(UUID)
        wait_until(lambda: "the end" in console(), seconds=BOOT_SECONDS_MAX, what="the guest's script")
        for words in ("mtu 1450", interface.mac, "192.0.2.10/24", "1 packets received"):
            assert words in console()
        assert driver.change_networks(UUID, only_prod)
        assert not driver.change_networks(UUID, replace(both, revision=3)), "it runs"


def test_new_card_has_the_model_of_the_others_and_starts_on_a_bridge_with_a_small_mtu(
    host_packages, hosts_folder, monkeypatch
):
    required(IPTABLES)
    libvirt = load_binding(host_packages)
    node = hosts_folder / "node"
    with system_libvirt(host_packages, hosts_folder) as (process, uri):
        in_network_of(process.pid, lambda: shell(BRIDGE))
        devices = node / f"/proc/{process.pid}/root/sys/class/net"
        monkeypatch.setattr("fleet.hypervisor.libvirt.network.mtu.DEVICES", devices)
        driver = open_driver(uri, node, networks="user=user,prod=bridge:br0")
        request = {"virtual_hardware": {"nic_model": "vmxnet3", "disk_bus": "sata"}}
        driver.create(replace(EMPTY, cpus=2, interfaces=interfaces_of(UUID, {}), request=request, starts=False))

        assert driver.change_networks(UUID, record(1, user={"slot": 0}, prod=PROD))
        driver.start(UUID)

        live = ET.fromstring(libvirt.open(uri).lookupByUUIDString(UUID).XMLDesc())
        assert [model.get("type") for model in live.iterfind("devices/interface/model")] == ["vmxnet3"] * 2
        assert live.find("devices/controller[@model='pcie-to-pci-bridge']") is None
        assert (devices / live.find("devices/interface/target").get("dev") / "mtu").read_text() == "1450\n"


def test_evacuated_guest_boots_with_a_new_seed_in_place_of_the_one_on_its_storage(host_packages, hosts_folder):
    def spec_with(dns):
        request = record(1, prod=PROD | {"automatic": PROD["automatic"] | {"dns": [dns]}}).request
        interfaces = interfaces_of(UUID, request)
        return replace(EMPTY, networks=("prod",), request=request, interfaces=interfaces, user_data=USER_DATA)

    required(IPTABLES)
    libvirt = load_binding(host_packages)
    node = hosts_folder / "node"
    with system_libvirt(host_packages, hosts_folder) as (process, uri):
        in_network_of(process.pid, lambda: shell(BRIDGE))
        connection = libvirt.open(uri)
        connection.networkCreateXML("<network><name>prod</name><forward mode='bridge'/><bridge name='br0'/></network>")
        driver = open_driver(uri, node, networks="prod=libvirt:prod")
        driver.create(spec_with("192.0.2.2"))
        driver.delete(UUID, keep_disks=True)

        driver.create(replace(spec_with("192.0.2.53"), portable_seed=True, reuses_disk=True))

        files = files_of((node / "guests" / UUID / "seed.iso").read_bytes())
        assert b"192.0.2.53" in files["network-config"]
        assert driver.user_data(UUID) == USER_DATA
        assert driver.guest(UUID).traits.seed_version == 5


def test_stopped_guest_adopts_the_newest_seed_and_follows_its_record(host_packages, hosts_folder):
    def seed_files():
        return files_of((node / "guests" / UUID / "seed.iso").read_bytes())

    def filter_name():
        definition = ET.fromstring(connection.lookupByUUIDString(UUID).XMLDesc())
        return [reference.get("filter") for reference in definition.iter("filterref")]

    required(IPTABLES)
    libvirt = load_binding(host_packages)
    node = hosts_folder / "node"
    first = record(1, prod=PROD)
    with system_libvirt(host_packages, hosts_folder) as (process, uri):
        in_network_of(process.pid, lambda: shell(BRIDGE))
        connection = libvirt.open(uri)
        connection.networkCreateXML("<network><name>prod</name><forward mode='bridge'/><bridge name='br0'/></network>")
        driver = open_driver(uri, node, networks="prod=libvirt:prod")
        spec = replace(EMPTY, networks=("prod",), request=first.request, user_data=USER_DATA, new_machine_id=True)
        driver.create(replace(spec, interfaces=interfaces_of(UUID, first.request)))
        old = seed_files()

        assert driver.change_networks(UUID, first)
        assert (seed_files(), filter_name()) == (old, ["fleet-ipv4-1"]), "it runs"
        assert driver.guest(UUID).traits.seed_version == 4

        driver.stop(UUID, force=True)
        assert driver.change_networks(UUID, first)
        new = seed_files()
        assert b"accept-ra: false" in new.pop("network-config")
        assert new == {name: old[name] for name in ("meta-data", "user-data", "vendor-data")}
        assert filter_name() == ["fleet-static-ipv4-1"]
        assert driver.guest(UUID).traits == GuestTraits(seed_version=5, has_new_machine_id=True)

        assert driver.change_networks(UUID, record(2, prod=PROD | {"filtered": False}))
        assert b"accept-ra" not in seed_files()["network-config"], "the digest is the same, but the seed is not"
        automatic = PROD["automatic"] | {"dns": ["192.0.2.53"]}
        assert driver.change_networks(UUID, record(3, prod=PROD | {"automatic": automatic}))
        assert b"192.0.2.53" in seed_files()["network-config"]

        readdressed = record(4, prod={"slot": 1, "filtered": True})
        named = {"fixed_addresses": {"prod": {"addresses": ["192.0.2.50/24"]}}}
        assert driver.change_networks(UUID, replace(readdressed, request=readdressed.request | named))
        definition = ET.fromstring(connection.lookupByUUIDString(UUID).XMLDesc())
        passing = {parameter.get("value") for parameter in definition.iterfind(".//filterref/parameter")}
        assert passing & {"192.0.2.10", "192.0.2.50"} == {"192.0.2.50"}
        assert b"192.0.2.50/24" in seed_files()["network-config"]
        assert seed_files()["meta-data"] == old["meta-data"], "the instance-id stays, and so do the SSH host keys"
