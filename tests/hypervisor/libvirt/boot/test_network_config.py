"""Each form of seed, as the renderers of cloud-init in Debian 12 (22.4) and Debian 13 (25.1) write it for the guest."""

import configparser
import re
from dataclasses import dataclass, replace

import pytest

from fleet.hypervisor.libvirt.boot.guest_files import seed
from fleet.model.networks.address_range import version_of
from fleet.model.networks.fixed_addresses import without_prefix
from fleet.model.networks.interfaces import Interface
from tests.support.guests import cloud_init

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]  # the first run downloads the packages

MAC = "0e:00:00:00:00:01"
DHCP = Interface(mac=MAC)
IPV4 = replace(DHCP, addresses=("192.0.2.10/24",), gateways=("192.0.2.1",), dns=("192.0.2.53",))
IPV6 = replace(DHCP, addresses=("2001:db8::10/64",), gateways=("2001:db8::1",), dns=("2001:db8::53",))
DUAL = Interface(
    mac=MAC,
    addresses=(*IPV6.addresses, *IPV4.addresses),
    gateways=(*IPV6.gateways, *IPV4.gateways),
    dns=(*IPV4.dns, *IPV6.dns),
    search=("example.org",),
)
SECOND = Interface(
    mac="0e:00:00:00:00:02",
    addresses=("198.51.100.10/24", "2001:db8:1::10/64"),
    gateways=("198.51.100.1", "2001:db8:1::1"),
)
HOSTER = replace(DHCP, addresses=("192.0.2.10/32", "2001:db8::10/128"), gateways=("198.51.100.1", "2001:db8:1::1"))


def filtered(interface: Interface, slot: int = 0) -> Interface:
    return replace(interface, filtered=True, slot=slot)


# The first interface of each form is the one that is checked.
FORMS = {
    "DHCP": [DHCP],
    "named IPv4": [IPV4],
    "named IPv6": [IPV6],
    "named IPv4 and IPv6": [DUAL],
    "filtered IPv4": [filtered(IPV4)],
    "filtered IPv6": [filtered(IPV6)],
    "filtered IPv4 and IPv6": [filtered(DUAL)],
    "link-local gateway": [filtered(replace(IPV6, gateways=("fe80::1",)))],
    "no gateway": [filtered(replace(DUAL, gateways=()))],
    "two interfaces": [filtered(DUAL), filtered(SECOND, slot=1)],
    "beside DHCP": [filtered(DUAL), Interface(mac=SECOND.mac, slot=1)],
}
SPECIAL_FORMS = {
    "gateways outside the subnets": [HOSTER],
    "server of the other IP version": [filtered(replace(IPV4, dns=DUAL.dns))],
}


@dataclass(frozen=True, kw_only=True)
class Device:
    addresses: set[str]  # without their prefixes
    gateways: set[str]  # of the default routes that take effect
    dns: set[str]
    asks_dhcp: bool


def words(pattern: str, text: str) -> set[str]:
    return {without_prefix(word) for found in re.findall(pattern, text, re.MULTILINE) for word in found.split()}


def read_networkd(text: str) -> Device:
    sections = text.split("[")
    defaults = [
        one for one in sections if "Destination=" not in one or re.search(r"Destination=\S+/0$", one, re.MULTILINE)
    ]
    return Device(
        addresses=words(r"^Address=(.*)", text),
        gateways=words(r"^Gateway=(.*)", "".join(defaults)),
        dns=words(r"^DNS=(.*)", text),
        asks_dhcp="DHCP=ipv4" in text,
    )


def read_network_manager(text: str) -> Device:
    profile = configparser.ConfigParser()
    profile.read_string(text)
    gateways = set()
    for version in (4, 6):
        values = profile[f"ipv{version}"] if profile.has_section(f"ipv{version}") else {}
        assert values.get("method") != "disabled" or "dns" not in values, "NetworkManager refuses this profile"
        own = "\n".join(f"{key}={value}" for key, value in values.items())
        named = words(r"^(?:gateway=|route\d+=\S+/0,)([^,\n]*)", own)
        gateways |= {gateway for gateway in named if version_of(gateway) == version}
    return Device(
        addresses=words(r"^address\d+=(.*)", text),
        gateways=gateways,
        dns=words(r"^dns=(.*)", text.replace(";", " ")),
        asks_dhcp=profile.get("ipv4", "method", fallback="") == "auto",
    )


def read_sysconfig(text: str) -> Device:
    return Device(
        addresses=words(r"^(?:IPADDR|IPV6ADDR)=(.*)", text),
        gateways=words(r"^(?:GATEWAY|IPV6_DEFAULTGW)=(.*)", text),
        dns=words(r"^DNS\d=(.*)", text),
        asks_dhcp="BOOTPROTO=dhcp" in text,
    )


def read_ifupdown(text: str) -> Device:
    """ifupdown works through the stanzas in order, so a route counts only in that of its IP version."""
    stanzas = [stanza for stanza in text.split("\niface ") if stanza.startswith("eth0 ")]
    gateways = set()
    for stanza in stanzas:
        version = 6 if stanza.startswith("eth0 inet6") else 4
        named = words(r"^ +(?:gateway|post-up route add.* default gw) (\S+)", stanza)
        gateways |= {gateway for gateway in named if version_of(gateway) == version}
    own = "\n".join(stanzas)
    return Device(
        addresses=words(r"^ +address (.*)", own),
        gateways=gateways,
        dns=words(r"^ +dns-nameservers (.*)", own),
        asks_dhcp="inet dhcp" in own,
    )


READERS = {
    "netplan": ("10-netplan-eth0.network", read_networkd),
    "network_manager": ("cloud-init-eth0.nmconnection", read_network_manager),
    "sysconfig": ("ifcfg-eth0", read_sysconfig),
    "eni": ("interfaces", read_ifupdown),
    "networkd": ("10-cloud-init-eth0.network", read_networkd),
}


def seed_of(interfaces: list[Interface], *, portable: bool = True) -> bytes:
    macs = [interface.mac for interface in interfaces]
    return seed(
        uuid="u", name="web", ssh_keys=(), user_data="", mac_addresses=macs, interfaces=interfaces, portable=portable
    )


@pytest.fixture(scope="module", params=[12, 13], ids="debian-{}".format)
def release(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture(scope="module")
def rendered(release: int) -> dict[str, dict[str, dict[str, str]]]:
    seeds = {name: seed_of(interfaces) for name, interfaces in (FORMS | SPECIAL_FORMS).items()}
    seeds["version 4"] = seed_of([filtered(replace(DUAL, addresses=DUAL.addresses[::-1]))], portable=False)
    return cloud_init.render(release, seeds)


def device(rendered, form: str, renderer: str) -> Device:
    files = rendered[form][renderer]
    assert "crash" not in files, files["crash"]
    name, read = READERS[renderer]
    return read(files[name])


@pytest.mark.parametrize("renderer", cloud_init.RENDERERS)
def test_guest_is_configured_as_its_interface_says(rendered, renderer):
    expected = {
        form: Device(
            addresses=set(map(without_prefix, first.addresses)),
            gateways=set(first.gateways),
            dns=set(first.dns),
            asks_dhcp=not first.filtered and not first.has_version(4),
        )
        for form, (first, *_) in FORMS.items()
    }

    assert {form: device(rendered, form, renderer) for form in FORMS} == expected


@pytest.mark.parametrize("renderer", cloud_init.RENDERERS)
def test_filtered_interface_gets_no_server_that_it_cannot_reach(rendered, renderer):
    assert device(rendered, "server of the other IP version", renderer).dns == set(IPV4.dns)


@pytest.mark.parametrize("renderer", cloud_init.RENDERERS)
def test_gateways_outside_the_subnets(rendered, release, renderer):
    has_ipv6_route = renderer == "netplan" or (release == 13 and renderer != "eni")

    gateways = device(rendered, "gateways outside the subnets", renderer).gateways

    assert gateways == set(HOSTER.gateways if has_ipv6_route else HOSTER.gateways[:1])


def test_advertisements_are_off_where_the_filter_would_drop_their_addresses(rendered):
    ignoring = {form for form in FORMS if "IPv6AcceptRA=no" in rendered[form]["netplan"]["10-netplan-eth0.network"]}

    assert ignoring == {form for form, (first, *_) in FORMS.items() if first.filtered} - {"no gateway"}


def test_second_interface_has_the_less_preferred_routes(rendered):
    text = rendered["two interfaces"]["netplan"]["10-netplan-eth1.network"]

    assert re.findall(r"/0\nGateway=(\S+)\nMetric=(\d+)", text) == [("198.51.100.1", "200"), ("2001:db8:1::1", "1224")]


def test_version_4_loses_the_ipv6_gateway_without_netplan(rendered, release):
    assert device(rendered, "version 4", "eni").gateways == set(IPV4.gateways)
    assert ("KeyError: 'ipv6'" in rendered["version 4"]["network_manager"].get("crash", "")) == (release == 13)
