"""Runs on a control host: FLOATING OWN PEER... Prints the interfaces and addresses that keepalived needs, as JSON."""

import json
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from ipaddress import ip_address, ip_interface
from typing import Any


def resolved(name: str, version: int) -> str:
    family = socket.AF_INET if version == 4 else socket.AF_INET6
    try:
        found = [ip_address(entry[4][0]) for entry in socket.getaddrinfo(name, None, family)]
    except OSError:
        found = []
    # Debian's /etc/hosts gives the host's own name a loopback address.
    usable = [address for address in found if not address.is_loopback]
    if not usable:
        sys.exit(f"sf_api_address needs an IPv{version} address of {name}; set that host's sf_address to one")
    return str(usable[0])


def network(interfaces: Sequence[Mapping[str, Any]], address: str, own: str, *peers: str) -> dict[str, object]:
    """`interfaces` is the output of `ip -json address`."""
    floating = ip_interface(address)  # with the prefix of a single host, as keepalived adds it
    source = resolved(own, floating.version)
    devices = {
        ip_interface(f"{entry['local']}/{entry['prefixlen']}"): interface["ifname"]
        for interface in interfaces
        for entry in interface.get("addr_info", ())
    }
    subnets = [fixed for fixed in devices if fixed != floating and floating.ip in fixed.network]
    if not subnets:
        sys.exit(f"sf_api_address {address} is in no subnet of this host")
    for fixed in subnets:
        if floating.ip in {fixed.ip, fixed.network.network_address, fixed.network.broadcast_address}:
            sys.exit(f"sf_api_address {address} is not a free address: {devices[fixed]} has {fixed}")
    towards_peers = [device for fixed, device in devices.items() if str(fixed.ip) == source]
    if not towards_peers:
        sys.exit(f"sf_api_address needs sf_address on an interface of this host, and none has {source}")
    return {
        "address": str(floating),
        "device": devices[subnets[0]],
        "source": source,
        "source_device": towards_peers[0],
        "peers": [resolved(peer, floating.version) for peer in peers],
    }


if __name__ == "__main__":
    shown = subprocess.check_output(["ip", "-json", "address"], timeout=20)  # noqa: S607 - its folder varies
    json.dump(network(json.loads(shown), *sys.argv[1:]), sys.stdout)
