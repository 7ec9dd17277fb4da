from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml.filters import BASIC
from fleet.hypervisor.libvirt.xml.interfaces import attach, put_interfaces
from fleet.model.networks.interfaces import PORTABLE_SEED_VERSION, interfaces_of
from fleet.model.networks.network import NetworkKind, parse_networks


def test_user_interface_never_has_the_basic_filter_which_libvirt_would_refuse():
    devices = ET.Element("devices")
    interfaces = interfaces_of("web", {"networks": ["lan", "out"], "basic_filters": [0, 1]})

    put_interfaces(devices, interfaces, parse_networks("lan=bridge:br0,out=user"), PORTABLE_SEED_VERSION)

    assert [[one.get("filter") for one in element.iter("filterref")] for element in devices] == [[BASIC], []]
    attach(devices[0], NetworkKind.USER, "127.0.0.1")
    assert devices.find(".//filterref") is None
