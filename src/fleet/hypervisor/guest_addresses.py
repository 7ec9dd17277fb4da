"""How a guest is reached: its IP addresses and forwarded ports."""

import re
from ipaddress import ip_address
from typing import Any, Final

from fleet.hypervisor.connection import LibvirtConnection
from fleet.hypervisor.contract import GuestInfo, refused
from fleet.model.network import NetworkKind

AGENT_SECONDS: Final = 2
FORWARDED_PORTS: Final = ("22", "80")


def read_guest(link: LibvirtConnection, domain: Any) -> GuestInfo:
    known = link.definition(domain)
    if not domain.isActive():
        return GuestInfo(machine=known.machine)
    addresses = _addresses(link.libvirt, domain, {mac for kind, mac in known.networks if kind != NetworkKind.USER})
    if not known.forwarded_from:
        return GuestInfo(machine=known.machine, addresses=addresses)
    index = [kind for kind, _ in known.networks].index(NetworkKind.USER)
    ports = _forward_ports(link.libvirt_qemu, domain, f"hostnet{index}", known.forwarded_from)  # libvirt's name for it
    return GuestInfo(machine=known.machine, addresses=(*addresses, known.forwarded_from), ports=ports)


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
        for interface in interfaces.values():
            addresses = [ip_address(address["addr"]) for address in interface["addrs"] or ()]
            reachable = [str(address) for address in addresses if not address.is_link_local]
            if interface["hwaddr"] in macs and reachable:
                found.setdefault(interface["hwaddr"], reachable)
    return tuple(sorted((address for part in found.values() for address in part), key=lambda text: ":" in text))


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
