"""The part of a cluster network that belongs to one IP version."""

from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_address

from fleet.model.networks.address_range import AddressRange


@dataclass(frozen=True, slots=True, kw_only=True)
class Subnet:
    prefix: IPv4Network | IPv6Network
    gateway: str | None
    range: AddressRange | None
    for_guests: tuple[AddressRange, ...]  # the range without servers and exclusions, in ascending order

    def __contains__(self, address: str) -> bool:
        return ip_address(address) in self.prefix

    @property
    def version(self) -> int:
        return self.prefix.version

    @property
    def addresses_total(self) -> int:
        return sum(part.size for part in self.for_guests)

    def hands_out(self, address: str) -> bool:
        alone = AddressRange.of(address)
        return any(part.overlaps(alone) for part in self.for_guests)

    def with_prefix(self, address: str) -> str:
        return f"{address}/{self.prefix.prefixlen}"

    def round_after(self, address: str | None) -> Iterator[str]:
        """Yield each address that it hands out once, beginning after this one if it is in the range."""
        if self.range is None:
            return
        start = int(ip_address(address)) + 1 if address and address in self.range else self.range.first
        for part in self.for_guests:
            yield from AddressRange(part.version, max(part.first, start), part.last)
        for part in self.for_guests:
            yield from AddressRange(part.version, part.first, min(part.last, start - 1))
