"""Bridges and their second names, as a real libvirt defines its networks."""

from pathlib import Path

import pytest

from fleet.agent.checks.host_check import check_host
from fleet.config import load_settings
from tests.hypervisor.libvirt_driver import load_binding, open_driver
from tests.hypervisor.system_libvirt import system_libvirt
from tests.provision import IPTABLES, required

pytestmark = pytest.mark.system

TAGGED = "<forward mode='bridge'/><bridge name='ovs0'/><virtualport type='openvswitch'/><vlan><tag id='{}'/></vlan>"
DEFINITIONS = {
    "wrapper": "<forward mode='bridge'/><bridge name='br0'/>",
    "isolated": "<bridge name='virbr7'/>",
    "ten": TAGGED.format(10),
    "twenty": TAGGED.format(20),
}
NETWORKS = (
    "lan=bridge:br0,old=bridge:br0,wrapped=libvirt:wrapper,dmz=bridge:br1,own=libvirt:isolated,raw=bridge:virbr7,"
    "ten=libvirt:ten,twenty=libvirt:twenty,first=user,second=user,undefined=libvirt:br1"
)


def test_node_reports_the_names_that_lead_to_one_bridge(host_packages, hosts_folder):
    libvirt = load_binding(host_packages)
    with system_libvirt(host_packages, hosts_folder) as (_, uri):
        connection = libvirt.open(uri)
        for name, body in DEFINITIONS.items():
            connection.networkDefineXML(f"<network><name>{name}</name>{body}</network>")

        abilities = open_driver(uri, hosts_folder / "node", networks=NETWORKS).abilities()
        values = {"LIBVIRT_URI": uri, "NODE_NETWORKS": NETWORKS, "INSTANCES_PATH": str(hosts_folder)}
        settings = load_settings(Path("/dev/null"), {f"FLEET_{name}": value for name, value in values.items()})
        found = [finding.found for finding in check_host(settings) if finding.check == "networks"]

    assert [text.partition(" are ")[0] for text in found] == ["lan and old and wrapped", "own and raw"]
    assert abilities.same_bridge == ("lan,old,wrapped", "own,raw")


def test_node_closes_every_network_that_leads_to_a_link_of_the_host(host_packages, hosts_folder):
    required(IPTABLES)
    definitions = DEFINITIONS | {
        "default": "<forward mode='nat'/><ip address='198.51.100.1' prefix='24'/>",
        "macvtap": "<forward mode='bridge'><interface dev='eth9'/></forward>",
    }
    networks = ",".join(["lan=bridge:br0", "out=user", *(f"{name}=libvirt:{name}" for name in definitions)])
    with system_libvirt(host_packages, hosts_folder) as (_, uri):
        connection = load_binding(host_packages).open(uri)
        for name, body in definitions.items():
            connection.networkDefineXML(f"<network><name>{name}</name>{body}</network>")

        abilities = open_driver(uri, hosts_folder / "node", networks=networks).abilities()

    assert abilities.closed_networks == ("lan", "wrapper", "ten", "twenty", "macvtap")
    assert abilities.unfilterable_networks == ("ten", "twenty", "macvtap")
