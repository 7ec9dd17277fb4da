"""A range of IP addresses. One of IPv6 can have 2**64 and more, so nothing here lists it."""

from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import chain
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

    def __str__(self) -> str:
        return f"{self._text_of(self.first)}-{self._text_of(self.last)}"

    def __contains__(self, address: str) -> bool:
        return version_of(address) == self.version and self.first <= int(ip_address(address)) <= self.last

    @property
    def size(self) -> int:
        return self.last - self.first + 1

    def round_after(self, address: str | None) -> Iterator[str]:
        """Yield each address once, beginning after this one if it is in the range."""
        start = int(ip_address(address)) + 1 if address and address in self else self.first
        return map(self._text_of, chain(range(start, self.last + 1), range(self.first, start)))

    def _text_of(self, number: int) -> str:
        return str(IPv4Address(number) if self.version == 4 else IPv6Address(number))


def version_of(address: str) -> int:
    return 6 if ":" in address else 4
