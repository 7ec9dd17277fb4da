"""The addresses in an instance's JSON. A list of instances reads them without importing the records."""

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_address
from typing import Any


def given_addresses_of(
    interfaces: Sequence[Mapping[str, Any]], fixed_addresses: Mapping[str, Mapping[str, Any]]
) -> list[str]:
    return addresses_of(interfaces or fixed_addresses.values())  # compat(0.3.0): it has no `interfaces`


def addresses_of(interfaces: Iterable[Mapping[str, Any]]) -> list[str]:
    addresses = (address.partition("/")[0] for interface in interfaces for address in interface["addresses"])
    return list(filter(is_address, addresses))


def is_address(text: str) -> bool:
    """compat(0.1.0): its API passes on whatever a guest has reported. Python accepts almost any zone, after `%`."""
    try:
        ip_address(text)
    except ValueError:
        return False
    return "%" not in text
