"""The addresses that a node reports for a guest. They come from the guest, and users paste them into a shell."""

import re
from collections.abc import Iterable, Mapping
from ipaddress import ip_address

PORT_MAX = 65_535
MACS_MAX = 100
MAC_SYNTAX = re.compile(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")


def valid_addresses(addresses: Iterable[str]) -> list[str]:
    return [address for address in addresses if _is_address(address)]


def valid_macs(macs: Iterable[str]) -> list[str]:
    return [mac for mac in macs if MAC_SYNTAX.fullmatch(mac)][:MACS_MAX]


def valid_ports(ports: Mapping[str, str]) -> dict[str, str]:
    """Keep the entries such as `"22": "127.0.0.1:40001"`."""
    return {port: endpoint for port, endpoint in ports.items() if _is_port(port) and split_endpoint(endpoint)}


def split_endpoint(text: str) -> tuple[str, str] | None:
    """Return the address and the port of `127.0.0.1:40001` or `[::1]:40001`, or None for any other text."""
    address, _, port = text.rpartition(":")
    if address.startswith("[") and address.endswith("]"):
        address = address[1:-1]
    return (address, port) if _is_address(address) and _is_port(port) else None


def is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _is_address(text: str) -> bool:
    """Whether this is an IP address without a zone. Python accepts almost any text as the zone, after `%`."""
    try:
        ip_address(text)
    except ValueError:
        return False
    return "%" not in text


def _is_port(text: str) -> bool:
    return re.fullmatch(r"[1-9][0-9]{0,4}", text) is not None and int(text) <= PORT_MAX
