"""Reads the address, processor, kernel and uptime of this host (`model/nodes/host_description.py`)."""

import socket
from collections.abc import Mapping, Sequence
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import psutil

from fleet.model.nodes.host_description import HostDescription
from fleet.sysfs.files import text_of

NAT_BRIDGE_PREFIX: Final = "virbr"  # libvirt gives such a bridge the same address on every host


def describe_host(proc: Path = Path("/proc")) -> HostDescription:
    addresses = {
        interface: [entry.address for entry in entries if entry.family in {socket.AF_INET, socket.AF_INET6}]
        for interface, entries in psutil.net_if_addrs().items()
    }
    uptime, _, _ = text_of(proc / "uptime").partition(".")
    return HostDescription(
        address=main_address(addresses, text_of(proc / "net/route")),
        processor=_processor(text_of(proc / "cpuinfo")),
        kernel=text_of(proc / "sys/kernel/osrelease") or None,
        uptime_seconds=int(uptime) if uptime else None,
    )


def main_address(addresses: Mapping[str, Sequence[str]], routes: str) -> str | None:
    """Prefer the interface of the default route, then IPv4. The kernel lists a floating address after the fixed one."""
    rows = (line.split() for line in routes.splitlines()[1:])
    with_default_route = {interface for interface, destination, *_ in rows if int(destination, 16) == 0}
    candidates = []
    for interface, texts in addresses.items():
        for address in map(ip_address, texts):
            if not (address.is_loopback or address.is_link_local or interface.startswith(NAT_BRIDGE_PREFIX)):
                rank = (interface not in with_default_route, address.version)
                candidates.append((rank, str(address)))
    _, best = min(candidates, key=lambda candidate: candidate[0], default=(None, None))
    return best


def _processor(cpuinfo: str) -> str | None:
    """The kernel of arm64 names no model."""
    for line in cpuinfo.splitlines():
        name, _, value = line.partition(":")
        if name.strip() == "model name":
            return " ".join(value.split()) or None
    return None
