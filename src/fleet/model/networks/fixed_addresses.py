"""The addresses that a request names for one network. Each is stored in one spelling, so equal ones compare equal."""

import re
from collections.abc import Mapping
from ipaddress import (
    IPv4Address,
    IPv4Interface,
    IPv4Network,
    IPv6Address,
    IPv6Interface,
    IPv6Network,
    ip_address,
    ip_interface,
)
from typing import Annotated, Any, Final

import pydantic
from pydantic import AfterValidator, Field, ValidationInfo

from fleet.model.body_problems import StrictModel
from fleet.model.guest_address import MAC_SYNTAX
from fleet.model.input_errors import shown

ADDRESSES_MAX: Final = 16
DNS_SERVERS_MAX: Final = 6
SEARCH_DOMAINS_MAX: Final = 6  # older resolvers ignore further ones
DOMAIN_CHARACTERS_MAX: Final = 253
_DOMAIN_PART: Final = re.compile(r"(?!-)[a-z0-9_-]{1,63}(?<!-)")


def _mac(text: str) -> str:
    mac = text.lower().replace("-", ":")
    if not MAC_SYNTAX.fullmatch(mac):
        raise ValueError(f"{shown(text)} is not a MAC address; one looks like 02:00:00:12:34:56")
    if int(mac[:2], 16) % 2 == 1:
        raise ValueError(f"{mac} is a multicast address; its first byte must be even")
    if mac == "00:00:00:00:00:00":
        raise ValueError(f"{mac} is no interface's address")
    if mac.startswith("fe:"):
        raise ValueError(f"{mac} starts with fe, which libvirt keeps for the host's side of an interface")
    return mac


def _unicast(text: str) -> IPv4Address | IPv6Address:
    try:
        address = ip_address(text)
    except ValueError:
        raise ValueError(f"{shown(text)} is not an IPv4 or IPv6 address") from None
    if "%" in text:
        raise ValueError(f"{shown(text)} must not name a zone")
    if address.is_multicast or address.is_unspecified or address.is_loopback or address.is_reserved:
        raise ValueError(f"{address} is a multicast, loopback or reserved address")
    return address


def _server(text: str) -> str:
    return str(_unicast(text))


def _search_domain(text: str) -> str:
    domain = text.strip().lower().removesuffix(".")
    if re.search(r"[\s,;]", domain):
        raise ValueError(f"{shown(text)} is not one domain; give each its own entry, or repeat search=")
    if not domain.isascii():
        raise ValueError(f"{shown(text)} must be in ASCII; write its form with xn--")
    parts = domain.split(".")
    if len(domain) > DOMAIN_CHARACTERS_MAX or not all(map(_DOMAIN_PART.fullmatch, parts)) or parts[-1].isdigit():
        raise ValueError(f"{shown(text)} is not a domain; one looks like example.org")
    return domain


def _address_with_prefix(text: str) -> str:
    host, slash, _ = text.partition("/")
    address = _unicast(host)
    usual = f"{address}/{24 if address.version == 4 else 64}"
    if not slash:
        raise ValueError(f"{address} needs the length of its prefix, as in {usual}")
    try:
        interface = ip_interface(text)
    except ValueError:
        raise ValueError(f"{shown(text)} has no valid length of a prefix; one looks like {usual}") from None
    subnet = interface.network
    if subnet.prefixlen == 0:
        raise ValueError(f"{interface} has an empty prefix; one looks like {usual}")
    if address.is_link_local:
        raise ValueError(f"{address} is a link-local address")
    if problem := why_no_host(address, subnet):
        raise ValueError(f"{address} {problem}")
    return str(interface)


def why_no_host(address: IPv4Address | IPv6Address, subnet: IPv4Network | IPv6Network) -> str | None:
    """IPv6 has no broadcast, and the first address of its subnets is that of their routers."""
    if subnet.version == 6 or subnet.num_addresses <= 2:
        return None
    if address == subnet.network_address:
        return f"is the address of the subnet {subnet} itself"
    if address == subnet.broadcast_address:
        return f"is the broadcast address of {subnet}"
    return None


def _reaches(interface: IPv4Interface | IPv6Interface, gateway: IPv4Address | IPv6Address) -> bool:
    """A single address, such as a hoster's /32, has its gateway on the link but outside its subnet."""
    return gateway in interface.network or gateway.is_link_local or interface.network.num_addresses == 1


HostAddress = Annotated[str, AfterValidator(_server)]


class FixedAddresses(StrictModel):
    """The addresses of an instance on one network. Without an IPv4 address, the guest asks DHCP for one."""

    mac: Annotated[str, AfterValidator(_mac)] | None = Field(default=None, description="Default: fleet chooses one")
    addresses: list[Annotated[str, AfterValidator(_address_with_prefix)]] = Field(
        default_factory=list, max_length=ADDRESSES_MAX, description="Such as `192.0.2.50/24` or `2001:db8::50/64`"
    )
    gateways: list[HostAddress] = Field(
        default_factory=list, max_length=2, description="At most one for IPv4 and one for IPv6"
    )
    dns: list[HostAddress] = Field(default_factory=list, max_length=DNS_SERVERS_MAX)
    search: list[Annotated[str, AfterValidator(_search_domain)]] = Field(
        default_factory=list, max_length=SEARCH_DOMAINS_MAX, description="DNS search domains, such as `example.org`"
    )

    @pydantic.field_validator("addresses")
    @classmethod
    def _check_addresses(cls, addresses: list[str]) -> list[str]:
        hosts = [without_prefix(address) for address in addresses]
        for host in hosts:
            if hosts.count(host) > 1:
                raise ValueError(f"name {host} twice")
        return addresses

    @pydantic.field_validator("gateways")
    @classmethod
    def _check_gateways(cls, texts: list[str], info: ValidationInfo) -> list[str]:
        gateways = [ip_address(text) for text in texts]
        if len({gateway.version for gateway in gateways}) < len(gateways):
            raise ValueError("may be one for IPv4 and one for IPv6")
        if "addresses" not in info.data:  # they are invalid, and have their own error
            return texts
        interfaces = [ip_interface(address) for address in info.data["addresses"]]
        for gateway in gateways:
            own = [interface for interface in interfaces if interface.version == gateway.version]
            if not own:
                raise ValueError(f"{gateway} needs an IPv{gateway.version} address of the guest")
            if any(interface.ip == gateway for interface in own):
                raise ValueError(f"{gateway} is the guest's own address")
            if not any(_reaches(interface, gateway) for interface in own):
                raise ValueError(f"{gateway} is outside {' and '.join(str(interface.network) for interface in own)}")
        return texts


def require_hosts(by_network: Mapping[str, FixedAddresses]) -> None:
    """Raise ValueError for an address that a subnet or an address of the guest, on any network, makes unusable.

    stored(0.2.0): its guests and decisions can have such addresses, so only new requests get this check.
    """
    own = [ip_interface(address) for fixed in by_network.values() for address in fixed.addresses]
    for network, fixed in by_network.items():
        by_role = {"address": fixed.addresses, "gateway": fixed.gateways, "DNS server": fixed.dns}
        named = [(role, ip_address(without_prefix(text))) for role, texts in by_role.items() for text in texts]
        for role, address in named:
            for interface in own:
                problem = why_no_host(address, interface.network)
                if role == "gateway" and address == interface.ip:
                    problem = "is the guest's own address"
                if problem:
                    raise ValueError(f"the {role} {address} of {shown(network)} {problem}")


def names_only_mac(fixed: Mapping[str, Any]) -> bool:
    """Such an interface needs no seed, and fits a `user` network, on which QEMU chooses the IP addresses."""
    return {field for field, value in fixed.items() if value} == {"mac"}


def without_prefix(address: str) -> str:
    return address.partition("/")[0]
