"""How a guest is reached: its IP addresses and forwarded ports.

The guest controls what its agent answers, and it can unplug its own interfaces. Neither may raise an error here.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from ipaddress import ip_address
from typing import Any, Final

from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.hypervisor.libvirt.xml.domain import read_definition
from fleet.model.domains.driver_errors import refused
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.networks.network import NetworkKind

AGENT_SECONDS: Final = 2
ADDRESSES_MAX: Final = 16  # of one interface
FORWARDED_PORTS: Final = ("22", "80")


def read_guest(link: LibvirtConnection, domain: Any) -> GuestInfo:
    known = link.definition(domain)
    guest = GuestInfo(
        machine=known.machine,
        traits=known.domain.traits,
        macs=known.domain.macs,
        virtual_hardware=known.domain.present_hardware,
    )
    if not domain.isActive():
        return guest
    if domain.state()[0] == link.libvirt.VIR_DOMAIN_PAUSED:  # a cold move may carry it with another machine type
        guest = replace(guest, machine=read_definition(domain.XMLDesc(link.libvirt.VIR_DOMAIN_XML_INACTIVE)).machine)
    addresses = _addresses(link.libvirt, domain, {mac for kind, mac in known.networks if kind != NetworkKind.USER})
    kinds = [kind for kind, _ in known.networks]
    if not known.forwarded_from or NetworkKind.USER not in kinds:
        return replace(guest, addresses=addresses)
    index = kinds.index(NetworkKind.USER)
    ports = _forward_ports(link.libvirt_qemu, domain, f"hostnet{index}", known.forwarded_from)  # libvirt's name for it
    return replace(guest, addresses=(*addresses, known.forwarded_from), ports=ports)


def _addresses(lib: Any, domain: Any, macs: set[str]) -> tuple[str, ...]:
    """Return the IP addresses of these interfaces, IPv4 first."""
    found: dict[str, list[str]] = {}
    for source in ("LEASE", "AGENT", "ARP"):  # the ARP table may be outdated, so it comes last
        if found.keys() >= macs:
            break
        try:
            if source == "AGENT":
                domain.agentSetResponseTimeout(AGENT_SECONDS)
            interfaces = domain.interfaceAddresses(getattr(lib, f"VIR_DOMAIN_INTERFACE_ADDRESSES_SRC_{source}"))
        except lib.libvirtError:
            if not domain.connect().isAlive():
                raise
            continue  # the guest has no agent, or the hypervisor lacks this source
        except (UnicodeError, SystemError):  # how libvirt's Python module fails on a text that is not UTF-8
            continue
        for interface in interfaces.values():
            if interface["hwaddr"] in macs and (reachable := _reachable(interface["addrs"] or ())):
                found.setdefault(interface["hwaddr"], reachable)
    return tuple(sorted((address for part in found.values() for address in part), key=lambda text: ":" in text))


def _reachable(reported: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the valid addresses at which another machine could reach the guest, IPv4 first."""
    addresses = []
    for entry in reported:
        try:
            address = ip_address(entry["addr"])
        except ValueError:
            continue
        is_local = address.is_link_local or address.is_loopback or "%" in str(address)  # any text can follow a %
        if not (is_local or address.is_unspecified or address.is_multicast):
            addresses.append(address)
    addresses.sort(key=lambda address: address.version)
    return [str(address) for address in addresses[:ADDRESSES_MAX]]


def _forward_ports(qemu: Any, domain: Any, netdev: str, address: str) -> dict[str, str]:
    """Add the missing port forwards, which QEMU forgets when it exits. The kernel picks free host ports."""

    def monitor(command: str) -> str:
        return str(qemu.qemuMonitorCommand(domain, command, qemu.VIR_DOMAIN_QEMU_MONITOR_COMMAND_HMP))

    def forwarded() -> dict[str, str]:
        rows = re.findall(r"TCP\[HOST_FORWARD\] +\d+ +(\S+) +(\d+) +\S+ +(\d+)", monitor("info usernet"))
        return {port: f"{ip}:{outer}" for port in FORWARDED_PORTS for ip, outer, inner in rows if inner == port}

    found = forwarded()
    missing = [port for port in FORWARDED_PORTS if port not in found]
    for port in missing:
        if problem := monitor(f"hostfwd_add {netdev} tcp:{address}:0-:{port}").strip():
            raise refused(f"port {port} of the guest cannot be forwarded: {problem}")
    return forwarded() if missing else found
