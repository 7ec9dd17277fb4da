"""The addresses in an instance's JSON. A list of instances reads them without importing the records."""

from collections.abc import Iterable, Mapping
from ipaddress import ip_address
from typing import Any


def addresses_of(interfaces: Iterable[Mapping[str, Any]]) -> list[str]:
    addresses = (address.partition("/")[0] for interface in interfaces for address in interface["addresses"])
    return list(filter(is_address, addresses))


def is_address(text: str) -> bool:
    """An address becomes an argument of ssh. Python accepts almost any zone, after `%`."""
    try:
        ip_address(text)
    except ValueError:
        return False
    return "%" not in text
