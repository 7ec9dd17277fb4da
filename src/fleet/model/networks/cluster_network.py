"""The admin's record about one node network: who may join it, and which addresses its guests get (docs/adr/0060)."""

from collections.abc import Mapping
from functools import cached_property
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Annotated, Any, Final, NamedTuple

import pydantic
from pydantic import AfterValidator, Field, ValidationInfo

from fleet.model.body_problems import StrictModel, problems_of
from fleet.model.errors import RangeFull
from fleet.model.input_errors import refusal_of, shown
from fleet.model.networks.address_range import AddressRange
from fleet.model.networks.fixed_addresses import DNS_SERVERS_MAX, HostAddress, why_no_host
from fleet.model.networks.subnet import Subnet
from fleet.model.scheduling.labels import LABEL_SYNTAX, is_label

NAMESPACES_MAX: Final = 1000
EXCLUSIONS_MAX: Final = 64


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


def _exclusion(text: str) -> str:
    try:
        span = AddressRange.of(text.strip())
    except ValueError:
        if "-" in text:
            raise
        raise ValueError(f"{shown(text)} is neither an address nor a range such as 192.0.2.60-192.0.2.69") from None
    return next(iter(span)) if span.size == 1 else str(span)


NetworkName = Annotated[str, AfterValidator(_name)]
Prefix = Annotated[str, AfterValidator(_subnet)]
Range = Annotated[str, AfterValidator(lambda text: str(AddressRange.parse(text)))]
Exclusions = Annotated[
    list[Annotated[str, AfterValidator(_exclusion)]],
    Field(max_length=EXCLUSIONS_MAX),
    AfterValidator(lambda entries: list(dict.fromkeys(entries))),
]
DnsServers = Annotated[list[HostAddress], Field(max_length=DNS_SERVERS_MAX)]
Namespaces = Annotated[
    list[Annotated[str, Field(max_length=63)]],
    Field(max_length=NAMESPACES_MAX),
    AfterValidator(lambda names: sorted(set(names))),
]


class ClusterNetwork(StrictModel):
    """A cluster network. With a second subnet, it has both IP versions."""

    name: NetworkName
    node_network: NetworkName = Field(description="Its name in `NODE_NETWORKS`")
    subnet: Prefix | None = Field(default=None, description="Such as `192.0.2.0/24` or `2001:db8::/64`")
    gateway: HostAddress | None = None
    range: Range | None = Field(default=None, description="The addresses for guests, such as `192.0.2.50-192.0.2.200`")
    second_subnet: Prefix | None = Field(default=None, description="Of the other IP version")
    second_gateway: HostAddress | None = None
    second_range: Range | None = Field(
        default=None, validate_default=True, description="Both subnets have a range, or neither has"
    )
    dns: DnsServers = Field(default_factory=list)
    exclude: Exclusions = Field(default_factory=list, description="Addresses and ranges that fleet does not hand out")
    namespaces: Namespaces = Field(default_factory=list, description="Only these can join it; empty: all")
    filter: bool = Field(
        default=True, description="New interfaces get a filter: with a range the address filter, else tenants the basic"
    )

    @pydantic.field_validator("second_subnet")
    @classmethod
    def _check_second_subnet(cls, text: str | None, info: ValidationInfo) -> str | None:
        if text is not None and "subnet" in info.data:
            first = _needed_subnet(info, "subnet")
            if first.version == ip_network(text).version:
                problem = f"{first} and {text} are both IPv{first.version}"
                raise ValueError(f"{problem}; a network can have one subnet of each IP version")
        return text

    @pydantic.field_validator("gateway", "second_gateway")
    @classmethod
    def _check_gateway(cls, text: str | None, info: ValidationInfo) -> str | None:
        subnet_field = "subnet" if info.field_name == "gateway" else "second_subnet"
        if text is not None and subnet_field in info.data:
            subnet = _needed_subnet(info, subnet_field)
            gateway = ip_address(text)
            if not (gateway.is_link_local and gateway.version == subnet.version):
                _require_host(text, subnet)
        return text

    @pydantic.field_validator("range", "second_range")
    @classmethod
    def _check_range(cls, text: str | None, info: ValidationInfo) -> str | None:
        subnet_field = "subnet" if info.field_name == "range" else "second_subnet"
        if text is None or subnet_field not in info.data:
            return text
        subnet = _needed_subnet(info, subnet_field)
        first, last = text.split("-")
        _require_host(first, subnet)
        _require_host(last, subnet)
        if subnet.num_addresses > 2 and first == str(subnet.network_address):
            raise ValueError(f"{first} is the address of all routers of {subnet}")
        return text

    @pydantic.field_validator("dns")
    @classmethod
    def _check_dns(cls, servers: list[str], info: ValidationInfo) -> list[str]:
        for subnet in _needed_subnets(info) if servers else ():
            for server in servers:
                if ip_address(server) in subnet:
                    _require_host(server, subnet)
        return servers

    @pydantic.field_validator("exclude")
    @classmethod
    def _check_exclude(cls, entries: list[str], info: ValidationInfo) -> list[str]:
        subnets = _needed_subnets(info) if entries else []
        for entry in entries if subnets else ():
            ends = [ip_address(end) for end in entry.split("-")]
            if not any(all(end in subnet for end in ends) for subnet in subnets):
                raise ValueError(f"{entry} is outside {' and '.join(map(str, subnets))}")
        return entries

    @pydantic.field_validator("second_range")
    @classmethod
    def _check_both_ranges(cls, text: str | None, info: ValidationInfo) -> str | None:
        if info.data.get("second_subnet") and "range" in info.data and bool(info.data["range"]) != bool(text):
            lacking = info.data.get("subnet") if text else info.data["second_subnet"]
            raise ValueError(f"the subnet {lacking} needs a range too, because a guest gets an address of both")
        return text

    @cached_property
    def subnets(self) -> tuple[Subnet, ...]:
        """`subnet` comes first, and then `second_subnet`."""
        servers = [server for server in (*self.dns, self.gateway, self.second_gateway) if server]
        kept_back = [AddressRange.of(entry) for entry in (*servers, *self.exclude)]
        declared = (
            (self.subnet, self.gateway, self.range),
            (self.second_subnet, self.second_gateway, self.second_range),
        )
        subnets = []
        for prefix, gateway, range_text in declared:
            if prefix is None:
                continue
            span = AddressRange.parse(range_text) if range_text else None
            for_guests = tuple(span.without(kept_back)) if span else ()
            subnets.append(Subnet(prefix=ip_network(prefix), gateway=gateway, range=span, for_guests=for_guests))
        return tuple(subnets)

    @property
    def gateways(self) -> list[str]:
        return [subnet.gateway for subnet in self.subnets if subnet.gateway]

    @property
    def is_guarded(self) -> bool:
        """Whether a guest may come onto it only by joining it."""
        return bool(self.namespaces or self.range)

    def admits(self, namespace: str | None) -> bool:
        """The owner of a guest counts, not who asks for it."""
        return not self.namespaces or namespace in self.namespaces

    def hands_out(self, address: str) -> bool:
        return any(subnet.hands_out(address) for subnet in self.subnets)

    def excludes(self, address: str) -> bool:
        return any(address in AddressRange.of(entry) for entry in self.exclude)

    def has_in_range(self, address: str) -> bool:
        return any(subnet.range is not None and address in subnet.range for subnet in self.subnets)

    def has_in_subnet(self, address: str) -> bool:
        return self.subnet_of(address) is not None

    def subnet_of(self, address: str) -> Subnet | None:
        return next((subnet for subnet in self.subnets if address in subnet), None)

    def room(self, subnet: Subnet, used: int) -> "RangeRoom":
        ip_version = subnet.version if self.second_range else None
        return RangeRoom(network=self.name, total=subnet.addresses_total, used=used, ip_version=ip_version)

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
    ip_version: int | None = None  # None: the network has only one range

    @property
    def free(self) -> int:
        return self.total - self.used

    def refusal(self, remark: str = "") -> RangeFull:
        state = f"has only {self.free} free" if self.free else "is full"
        which = f"IPv{self.ip_version} range" if self.ip_version else "range"
        problem = f"the {which} of network {self.network} {state}: {self.used} of {self.total} addresses are in use"
        remedy = f"delete an instance, or have the admin widen it with `fleet network update {self.network} --range`"
        detail = "; ".join(part for part in (problem, remark, remedy) if part)
        return RangeFull(detail, network=self.network, addresses_total=self.total, addresses_used=self.used)


def _needed_subnet(info: ValidationInfo, field: str) -> IPv4Network | IPv6Network:
    if info.data[field] is None:
        raise ValueError(f"needs a {field.replace('_', ' ')}")
    return ip_network(info.data[field])


def _needed_subnets(info: ValidationInfo) -> list[IPv4Network | IPv6Network]:
    """Empty: a subnet is invalid, and has its own error."""
    if "subnet" not in info.data or "second_subnet" not in info.data:
        return []
    first = _needed_subnet(info, "subnet")
    return [first, ip_network(info.data["second_subnet"])] if info.data["second_subnet"] else [first]


def _require_host(text: str, subnet: IPv4Network | IPv6Network) -> None:
    address = ip_address(text)
    problem = why_no_host(address, subnet) if address in subnet else f"is outside the subnet {subnet}"
    if problem:
        raise ValueError(f"{address} {problem}")
