"""The addresses that a guest relies on without owning them: its gateways, name servers and floating addresses."""

from ipaddress import ip_address, ip_interface
from typing import NamedTuple

from fleet.model.instances.stored_request import StoredRequest


class Server(NamedTuple):
    address: str
    network: str | None  # None: a router leads to it, so it may be on any network


def servers_of(request: StoredRequest) -> set[Server]:
    """A named server hides the automatic one. Both count, because the guest may have booted before it was named."""
    named = request.get("fixed_addresses", {})
    automatic = {network: settings.get("automatic", {}) for network, settings in request.get("interfaces", {}).items()}
    servers = set()
    for network in {*named, *automatic}:
        parts = (named.get(network, {}), automatic.get(network, {}))
        subnets = [ip_interface(address).network for part in parts for address in part.get("addresses", ())]
        for part in parts:
            for gateway in part.get("gateways", ()):
                servers.add(Server(gateway, network))
            for address in part.get("dns", ()):
                is_on_link = any(ip_address(address) in subnet for subnet in subnets)
                servers.add(Server(address, network if is_on_link else None))
    return servers


def floating_addresses(request: StoredRequest) -> set[tuple[str, str]]:
    """Return each after the name of its network."""
    interfaces = request.get("interfaces", {})
    return {(network, address) for network, settings in interfaces.items() for address in settings.get("floating", ())}
