"""The admin's record about one node network: who may join it, and which addresses its guests get (docs/adr/0060)."""

from collections.abc import Mapping
from functools import cached_property
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Annotated, Any, Final, NamedTuple

import pydantic
from pydantic import AfterValidator, Field, ValidationInfo

from fleet.model.address_range import AddressRange
from fleet.model.body_problems import StrictModel, problems_of
from fleet.model.errors import RangeFull
from fleet.model.fixed_addresses import DNS_SERVERS_MAX, HostAddress, why_no_host
from fleet.model.input_errors import refusal_of, shown
from fleet.model.labels import LABEL_SYNTAX, is_label

NAMESPACES_MAX: Final = 1000


def _name(text: str) -> str:
    if not is_label(text):
        raise ValueError(f"{shown(text)} is not a name; a name is {LABEL_SYNTAX}")
    return text


def _subnet(text: str) -> str:
    try:
        subnet = ip_network(text, strict=False)
    except ValueError:
        subnet = None
    if subnet is None or "/" not in text or "%" in text:
        raise ValueError(f"{shown(text)} is not a subnet; one looks like 192.0.2.0/24 or 2001:db8::/64")
    if ip_address(text.partition("/")[0]) != subnet.network_address:
        raise ValueError(f"{shown(text)} is an address; its subnet is {subnet}")
    unusable = ("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3", "::/3", "fe00::/7")
    is_reserved = subnet.network_address.is_reserved or subnet.broadcast_address.is_reserved
    if is_reserved or any(subnet.overlaps(ip_network(block)) for block in unusable):
        raise ValueError(f"{subnet} has link-local, loopback, multicast or reserved addresses")
    return str(subnet)


NetworkName = Annotated[str, AfterValidator(_name)]
Subnet = Annotated[str, AfterValidator(_subnet)]
Range = Annotated[str, AfterValidator(lambda text: str(AddressRange.parse(text)))]
DnsServers = Annotated[list[HostAddress], Field(max_length=DNS_SERVERS_MAX)]
Namespaces = Annotated[
    list[Annotated[str, Field(max_length=63)]],
    Field(max_length=NAMESPACES_MAX),
    AfterValidator(lambda names: sorted(set(names))),
]


class ClusterNetwork(StrictModel):
    """A cluster network."""

    name: NetworkName
    node_network: NetworkName = Field(description="Its name in `NODE_NETWORKS`")
    subnet: Subnet | None = Field(default=None, description="Such as `192.0.2.0/24` or `2001:db8::/64`")
    gateway: HostAddress | None = None
    dns: DnsServers = Field(default_factory=list)
    range: Range | None = Field(default=None, description="The addresses for guests, such as `192.0.2.50-192.0.2.200`")
    namespaces: Namespaces = Field(default_factory=list, description="Only these can join it; empty: all")
    filter: bool = Field(default=True, description="With a range: new interfaces can send only from their addresses")

    @pydantic.field_validator("gateway")
    @classmethod
    def _check_gateway(cls, text: str | None, info: ValidationInfo) -> str | None:
        if text is not None and "subnet" in info.data:
            subnet = _needed_subnet(info)
            gateway = ip_address(text)
            if not (gateway.is_link_local and gateway.version == subnet.version):
                _require_host(text, subnet)
        return text

    @pydantic.field_validator("dns")
    @classmethod
    def _check_dns(cls, servers: list[str], info: ValidationInfo) -> list[str]:
        if servers and "subnet" in info.data:
            subnet = _needed_subnet(info)
            for server in servers:
                if ip_address(server) in subnet:
                    _require_host(server, subnet)
        return servers

    @pydantic.field_validator("range")
    @classmethod
    def _check_range(cls, text: str | None, info: ValidationInfo) -> str | None:
        if text is None or "subnet" not in info.data:
            return text
        subnet = _needed_subnet(info)
        first, last = text.split("-")
        _require_host(first, subnet)
        _require_host(last, subnet)
        if subnet.num_addresses > 2 and first == str(subnet.network_address):
            raise ValueError(f"{first} is the address of all routers of {subnet}")
        return text

    @cached_property
    def address_range(self) -> AddressRange | None:
        return AddressRange.parse(self.range) if self.range else None

    @cached_property
    def servers(self) -> frozenset[str]:
        return frozenset([*self.dns, self.gateway] if self.gateway else self.dns)

    @property
    def addresses_total(self) -> int:
        span = self.address_range
        return span.size - len([server for server in self.servers if server in span]) if span else 0

    @property
    def is_guarded(self) -> bool:
        """Whether a guest may come onto it only by joining it."""
        return bool(self.namespaces or self.range)

    def admits(self, namespace: str | None) -> bool:
        """The owner of a guest counts, not who asks for it."""
        return not self.namespaces or namespace in self.namespaces

    def hands_out(self, address: str) -> bool:
        return self.has_in_range(address) and address not in self.servers

    def has_in_range(self, address: str) -> bool:
        return self.address_range is not None and address in self.address_range

    def has_in_subnet(self, address: str) -> bool:
        return self.subnet is not None and ip_address(address) in ip_network(self.subnet)

    def changed(self, changes: Mapping[str, Any]) -> "ClusterNetwork":
        try:
            return ClusterNetwork.model_validate({**self.model_dump(), **changes})
        except pydantic.ValidationError as error:
            raise refusal_of(problems_of(error)) from None


Networks = Mapping[str, ClusterNetwork]
"""By the name of the node network."""


class RangeRoom(NamedTuple):
    network: str
    total: int
    used: int

    @property
    def free(self) -> int:
        return self.total - self.used

    def refusal(self, remark: str = "") -> RangeFull:
        state = f"has only {self.free} free" if self.free else "is full"
        problem = f"the range of network {self.network} {state}: {self.used} of {self.total} addresses are in use"
        remedy = f"delete an instance, or have the admin widen it with `fleet network update {self.network} --range`"
        detail = "; ".join(part for part in (problem, remark, remedy) if part)
        return RangeFull(detail, network=self.network, addresses_total=self.total, addresses_used=self.used)


def _needed_subnet(info: ValidationInfo) -> IPv4Network | IPv6Network:
    if info.data["subnet"] is None:
        raise ValueError("needs a subnet")
    return ip_network(info.data["subnet"])


def _require_host(text: str, subnet: IPv4Network | IPv6Network) -> None:
    address = ip_address(text)
    problem = why_no_host(address, subnet) if address in subnet else f"is outside the subnet {subnet}"
    if problem:
        raise ValueError(f"{address} {problem}")
