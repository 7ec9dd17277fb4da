"""The cache of definitions, on libvirt's test driver."""

from unittest.mock import Mock

import pytest

from fleet.hypervisor.libvirt.connection import LibvirtConnection
from tests.hypervisor.libvirt_driver import load_binding

NODE = "<node><domain type='test'><name>web</name><memory>16384</memory><os><type>hvm</type></os></domain></node>"


@pytest.mark.parametrize("event", ["of the domain", "reconnect"])
def test_definition_that_is_read_during_an_event_is_not_kept(host_packages, tmp_path, event):
    libvirt = load_binding(host_packages)
    (tmp_path / "node.xml").write_text(NODE)
    uri = f"test://{tmp_path}/node.xml"
    link = LibvirtConnection(uri)
    domain = libvirt.open(uri).lookupByName("web")
    uuid = domain.UUIDString()
    overtaken = Mock(wraps=domain)

    def read_then_change(flags):
        xml = domain.XMLDesc(flags)
        link.changed("" if event == "reconnect" else uuid)
        return xml

    overtaken.XMLDesc = read_then_change

    outdated = link.definition(overtaken)
    current = link.definition(domain)

    assert current is not outdated
    assert link.definition(domain) is current
