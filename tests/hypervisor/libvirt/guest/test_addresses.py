"""What a guest can make its host report about it: the answers of its agent, and unplugged interfaces."""

from types import SimpleNamespace

import pytest

from fleet.hypervisor.libvirt.guest.addresses import ADDRESSES_MAX, read_guest
from fleet.hypervisor.libvirt.xml.domain import read_definition
from fleet.hypervisor.libvirt.xml.elements import NAMESPACE
from tests.hypervisor.libvirt_driver import load_binding

MAC = "52:54:00:00:00:01"
DOMAIN = f"""
<domain>
  <uuid>1</uuid><metadata><instance xmlns='{NAMESPACE}' uuid='1' forwarded_from='{{forwarded_from}}'/></metadata>
  <devices><interface type='bridge'><mac address='{MAC}'/></interface></devices>
</domain>
"""
FROM_ARP = "192.0.2.200"


def interfaces(addresses):
    return {"eth0": {"hwaddr": MAC, "addrs": [{"addr": address} for address in addresses]}}


@pytest.fixture
def addresses_with(host_packages):
    libvirt = load_binding(host_packages)

    def read(agent, forwarded_from=""):
        answers = {
            libvirt.VIR_DOMAIN_INTERFACE_ADDRESSES_SRC_LEASE: dict,
            libvirt.VIR_DOMAIN_INTERFACE_ADDRESSES_SRC_AGENT: agent,
            libvirt.VIR_DOMAIN_INTERFACE_ADDRESSES_SRC_ARP: lambda: interfaces([FROM_ARP]),
        }
        domain = SimpleNamespace(
            isActive=lambda: True,
            state=lambda: [libvirt.VIR_DOMAIN_RUNNING, libvirt.VIR_DOMAIN_RUNNING_BOOTED],
            agentSetResponseTimeout=lambda _seconds: None,
            interfaceAddresses=lambda source: answers[source](),
        )
        definition = read_definition(DOMAIN.format(forwarded_from=forwarded_from))
        return read_guest(SimpleNamespace(libvirt=libvirt, definition=lambda _domain: definition), domain).addresses

    return read


@pytest.mark.parametrize(
    "useless",
    ["", "none", "192.0.2.300", "192.0.2.1/24", "2001:db8::1%any text", "fe80::1", "127.0.0.1", "::", "224.0.0.1"],
)
def test_useless_address_of_agent_is_left_out(addresses_with, useless):
    assert addresses_with(lambda: interfaces([useless, "192.0.2.7"])) == ("192.0.2.7",)
    assert addresses_with(lambda: interfaces([useless])) == (FROM_ARP,)


def test_answer_that_is_not_utf8_is_left_out(addresses_with):
    assert addresses_with(b"\xff".decode) == (FROM_ARP,)


def test_flood_of_addresses_is_cut_and_keeps_ipv4(addresses_with):
    flood = [f"2001:db8::{number:x}" for number in range(1, 5000)]

    addresses = addresses_with(lambda: interfaces([*flood, "192.0.2.7"]))

    assert addresses == ("192.0.2.7", *flood[: ADDRESSES_MAX - 1])


def test_guest_that_unplugged_its_forwarded_interface_keeps_other_addresses(addresses_with):
    assert addresses_with(dict, forwarded_from="127.0.0.1") == (FROM_ARP,)
