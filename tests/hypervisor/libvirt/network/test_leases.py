"""A guest migrates between two hosts with NAT. Each libvirtd runs as root, in namespaces of its own."""

import socket
from contextlib import ExitStack
from dataclasses import replace

import pytest

from fleet.hypervisor.contract import MigrationSpec
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.networks.interfaces import interfaces_of
from tests.hypervisor.libvirt_driver import load_binding, open_driver, put_tiny
from tests.hypervisor.system_libvirt import system_libvirt
from tests.hypervisor.taps import in_network_of, shell
from tests.provision import DNSMASQ, IPTABLES, required
from tests.servers import wait_until

pytestmark = pytest.mark.system

SECONDS_MAX = 120
PROBE_SECONDS = 3
UUID = "8d1c7b1e-0000-4000-8000-000000000001"
TAKEN = "192.168.122.10"
FREE = "192.168.122.11"
NETWORK = """<network><name>default</name><forward mode='nat'/><bridge name='virbr0'/>
  <ip address='192.168.122.1' prefix='24'><dhcp>{}</dhcp></ip></network>"""
LEASES = {
    "a": f"<range start='{TAKEN}' end='{TAKEN}'/>",
    "b": f"<range start='{TAKEN}' end='{FREE}'/><host mac='0e:00:00:00:00:02' ip='{TAKEN}'/>",
}
# Unlike systemd-networkd and NetworkManager, BusyBox's DHCP client does not watch its link.
FOLLOW_LINK = """#!/bin/sh
await() { until [ "$(cat /sys/class/net/eth0/carrier)" = $1 ]; do sleep 0.2; done; }
(await 0; await 1; kill -USR2 $(pidof udhcpc); sleep 1; kill -USR1 $(pidof udhcpc)) &
"""


def test_migrated_guest_gives_up_an_address_that_is_another_guests_there(host_packages, hosts_folder, tiny_image):
    def shows(driver, text):
        return text.encode() in driver.console(UUID, 0, 100_000).content

    def answers_on_b(address):
        with in_network_of(pids["b"], socket.socket) as probe:
            probe.settimeout(PROBE_SECONDS)
            return probe.connect_ex((address, 80)) == 0

    required(DNSMASQ)
    required(IPTABLES)
    libvirt = load_binding(host_packages)
    hosts_folder.chmod(0o711)
    pids = {}
    drivers = {}
    with ExitStack() as stack:
        for name, leases in LEASES.items():
            folder = hosts_folder / name
            process, uri = stack.enter_context(system_libvirt(host_packages, folder))
            (folder / "run/libvirt").chmod(0o777)  # QEMU listens there
            libvirt.open(uri).networkCreateXML(NETWORK.format(leases))
            pids[name] = process.pid
            drivers[name] = open_driver(uri, folder / "node", networks="nat=libvirt:default", migration_uri=uri)
            image = put_tiny(tiny_image, folder / "node")
        spec = DomainSpec(uuid=UUID, name="web", cpus=1, memory_mb=96, disk_gb=1, boot=image, user_data=FOLLOW_LINK)
        request = {"basic_filters": [0]}
        spec = replace(spec, request=request, interfaces=interfaces_of(UUID, request))
        source, destination = drivers.values()
        source.create(spec)
        for text in (f"has the address {TAKEN}", "the user data ended"):
            wait_until(lambda text=text: shows(source, text), seconds=SECONDS_MAX, what=text)

        destination.receive(spec)
        source.migrate(MigrationSpec(UUID, destination.abilities().landing))
        wait_until(lambda: answers_on_b(TAKEN), seconds=SECONDS_MAX, what="the guest with the other's address")

        destination.renew_leases(UUID)

        wait_until(lambda: answers_on_b(FREE), seconds=SECONDS_MAX, what="the guest with an address of its own")
        assert not answers_on_b(TAKEN)
        assert destination.guest(UUID).addresses == (FREE,)
        assert "-j DROP" in in_network_of(pids["b"], lambda: shell("ebtables-save -t nat"))
