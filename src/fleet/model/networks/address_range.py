"""A range of IP addresses. One of IPv6 can have 2**64 and more, so nothing here lists it."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Self

from fleet.model.input_errors import shown


@dataclass(frozen=True, slots=True)
class AddressRange:
    version: int
    first: int
    last: int

    @classmethod
    def parse(cls, text: str) -> Self:
        try:
            first, last = (ip_address(part.strip()) for part in text.split("-"))
        except ValueError:
            raise ValueError(f"{shown(text)} is not a range; one looks like 192.0.2.50-192.0.2.200") from None
        if first.version != last.version:
            raise ValueError(f"{shown(text)} mixes IPv4 and IPv6")
        if int(first) > int(last):
            raise ValueError(f"{shown(text)} ends before it begins")
        return cls(first.version, int(first), int(last))

    @classmethod
    def of(cls, text: str) -> Self:
        """Parse a range, or a single address."""
        if "-" in text:
            return cls.parse(text)
        address = ip_address(text)
        return cls(address.version, int(address), int(address))

    def __iter__(self) -> Iterator[str]:
        return map(self._text_of, range(self.first, self.last + 1))

    def __str__(self) -> str:
        return f"{self._text_of(self.first)}-{self._text_of(self.last)}"

    def __contains__(self, address: str) -> bool:
        return version_of(address) == self.version and self.first <= int(ip_address(address)) <= self.last

    @property
    def size(self) -> int:
        return self.last - self.first + 1

    def overlaps(self, other: "AddressRange") -> bool:
        return self.version == other.version and self.first <= other.last and other.first <= self.last

    def without(self, holes: Iterable["AddressRange"]) -> Iterator["AddressRange"]:
        """Yield the remaining parts in ascending order. The holes may overlap."""
        start = self.first
        for hole in sorted(filter(self.overlaps, holes), key=lambda hole: hole.first):
            if start < hole.first:
                yield AddressRange(self.version, start, hole.first - 1)
            start = max(start, hole.last + 1)
        if start <= self.last:
            yield AddressRange(self.version, start, self.last)

    def _text_of(self, number: int) -> str:
        return str(IPv4Address(number) if self.version == 4 else IPv6Address(number))


def version_of(address: str) -> int:
    return 6 if ":" in address else 4
