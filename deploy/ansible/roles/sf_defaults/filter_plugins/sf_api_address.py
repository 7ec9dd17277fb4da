"""Checks `sf_api_address` against the rest of the inventory. The role sf_keepalived checks it against each host."""

from collections.abc import Callable, Mapping
from ipaddress import ip_address
from typing import Any

SHARED_VARIABLES = ("sf_api_address", "sf_api_router_id", "sf_api_port")
WILDCARDS = {4: "0.0.0.0", 6: "::"}  # noqa: S104 - only compared


def api_address_faults(
    host: Mapping[str, Any], first: Mapping[str, Any], addresses: Mapping[str, str], api_host: str
) -> list[str]:
    """`host` and `first` are the variables of this control host and of the first one."""
    address = host.get("sf_api_address", "")
    if address == "" and first.get("sf_api_address", "") == "":
        return []
    faults = [
        f"{name} differs from that of {first['inventory_hostname']}; a floating address needs one for the group control"
        for name in SHARED_VARIABLES
        if str(host.get(name)) != str(first.get(name))
    ]
    if address != "":
        faults += _value_faults(str(address), addresses, api_host)
    return [f"{host['inventory_hostname']}: {fault}" for fault in faults]


def _value_faults(address: str, addresses: Mapping[str, str], api_host: str) -> list[str]:
    try:
        parsed = ip_address(address)
    except ValueError:
        return [f"sf_api_address is {address!r}; accepted is an IP address without a prefix length"]
    if parsed.is_loopback or parsed.is_link_local or parsed.is_multicast or parsed.is_unspecified:
        return [f"sf_api_address is {address!r}; accepted is a free address in a subnet of the control hosts"]
    owners = [name for name, own in addresses.items() if own in {address, str(parsed)}]
    if owners:
        return [f"sf_api_address is the address of {owners[0]}; choose a free one"]
    wildcard = WILDCARDS[parsed.version]
    if api_host != wildcard:
        return [f"sf_api_address needs an API that listens on it; set sf_api_host to '{wildcard}'"]
    return []


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        return {"sf_api_address_faults": api_address_faults}
