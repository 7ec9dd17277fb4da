"""The addresses from which this host reaches Ceph. They come from the kernel, so a host that is blocked knows them."""

import errno
import json
import re
import socket
import subprocess
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any, Final

COMMAND_SECONDS: Final = 20
MONITOR_PORTS: Final = (3300, 6789)
_FIX_SOURCE: Final = "give the route to Ceph a fixed `src`"
_VRRP_MACS: Final = ("00:00:5e:00:01:", "00:00:5e:00:02:")
_OPTION: Final = re.compile(r"^[ \t]*(\w[\w -]*?)[ \t]*=([^#\n]*)", re.MULTILINE)
_IPV6: Final = re.compile(r"(?:[0-9a-f]*:){2,}[0-9a-f.]*", re.IGNORECASE)


def source_addresses(config_file: str, osds: Iterable[str] = ()) -> tuple[str, ...]:
    """Raises OSError if blocking them would not fence this host. `osds` are IP addresses, as far as they are known."""
    options = _read_options(config_file)
    monitors = _monitors(options.get("mon_host", []))
    if not monitors:
        raise OSError(errno.EINVAL, f"{config_file} names no monitor in mon_host that has an address")
    peers = {*monitors, *osds}
    for network in options.get("public_network", []):
        with suppress(ValueError, IndexError):
            peers.add(str(ip_network(network, strict=False)[1]))
    sources = set(filter(None, map(_routed_source, peers)))
    if not sources:
        raise OSError(errno.ENETUNREACH, f"this host has no route to the monitors of {config_file}")
    if all(ip_address(source).is_loopback for source in sources):
        return tuple(sorted(sources))
    interfaces = json.loads(_output("ip", "-json", "address", "show"))
    floating = floating_addresses(interfaces)
    if unfit := sorted(sources & floating):
        problem = f"this host reaches Ceph from {unfit[0]}, a floating or temporary address that fleet must not block"
        raise OSError(errno.EADDRNOTAVAIL, f"{problem}; {_FIX_SOURCE}")
    ambiguous = _ambiguous_addresses(interfaces, floating)
    for version in {ip_address(source).version for source in sources & ambiguous}:
        ambiguous -= _fixed_sources(peers, version)
    if unfit := sorted(sources & ambiguous):
        problem = f"this host reaches Ceph from {unfit[0]}, which lies beside another address and may float"
        raise OSError(errno.EADDRNOTAVAIL, f"{problem}; {_FIX_SOURCE}")
    sources |= _connected_sources(monitors) - floating - ambiguous
    return tuple(sorted(sources))


def floating_addresses(interfaces: Iterable[Mapping[str, Any]]) -> set[str]:
    """Read the output of `ip -json address`. keepalived and Pacemaker add an address beside the interface's own."""
    floating = set()
    for interface in interfaces:
        entries = _global_entries(interface)
        is_virtual_router = interface.get("address", "").startswith(_VRRP_MACS)
        families_with_subnet = {entry["family"] for entry in entries if not _is_host_prefix(entry)}
        for entry in entries:
            # A routed host has only a host prefix, and DHCPv6 leases such a prefix too.
            is_added = _is_host_prefix(entry) and entry["family"] in families_with_subnet and not entry.get("dynamic")
            if is_virtual_router or is_added or entry.keys() & {"secondary", "temporary", "deprecated"}:
                floating.add(entry["local"])
    return floating


def _ambiguous_addresses(interfaces: Iterable[Mapping[str, Any]], floating: Collection[str]) -> set[str]:
    """Return the static addresses that the kernel shows just as it would show a virtual address.

    IPv4 marks no address of a further subnet as secondary, but lists an interface's oldest address first.
    IPv6 has no such mark at all, so each address that shares its interface or its subnet is in doubt.
    """
    in_doubt = []
    ipv6_by_subnet = defaultdict(list)
    for interface in interfaces:
        entries = [entry for entry in _global_entries(interface) if entry["local"] not in floating]
        ipv4 = [entry for entry in entries if entry["family"] == "inet"]
        ipv6 = [entry for entry in entries if entry["family"] == "inet6"]
        in_doubt += ipv4[1:]
        if len(ipv6) > 1:
            in_doubt += ipv6
        for entry in ipv6:
            ipv6_by_subnet[ip_network(f"{entry['local']}/{entry['prefixlen']}", strict=False)].append(entry)
    for neighbours in ipv6_by_subnet.values():
        if len(neighbours) > 1:
            in_doubt += neighbours
    return {entry["local"] for entry in in_doubt if not entry.get("dynamic")}


def _fixed_sources(peers: Collection[str], version: int) -> set[str]:
    """Return the `src` that the operator has given to the most specific routes to the peers."""
    default = "0.0.0.0/0" if version == 4 else "::/0"
    routes = []
    for route in json.loads(_output("ip", "-json", f"-{version}", "route", "show", "table", "all")):
        if route.get("type") != "local":
            network = ip_network(default if route["dst"] == "default" else route["dst"])
            is_automatic = version == 4 and route.get("protocol") == "kernel"  # it comes and goes with its address
            routes.append((network, None if is_automatic else route.get("prefsrc")))
    sources: set[str] = set()
    for peer in map(ip_address, peers):
        matches = [(network.prefixlen, source) for network, source in routes if peer in network]
        longest = max((length for length, _ in matches), default=0)
        sources.update(source for length, source in matches if source and length == longest)
    return sources


def _global_entries(interface: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    return [entry for entry in interface.get("addr_info", ()) if entry.get("scope") == "global"]


def _is_host_prefix(entry: Mapping[str, Any]) -> bool:
    return bool(entry["prefixlen"] == ip_address(entry["local"]).max_prefixlen)


def _read_options(config_file: str) -> dict[str, list[str]]:
    """Return the words of each option, from all sections."""
    try:
        text = Path(config_file).read_text(encoding="utf-8", errors="replace")
    except OSError as error:
        raise OSError(errno.ENOTCONN, f"{config_file} is missing, or closed to this user") from error
    options: dict[str, list[str]] = {}
    for name, value in _OPTION.findall(text.replace("\\\n", "")):
        uncommented = value if '"' in value else value.partition(";")[0]
        options.setdefault(re.sub("[ -]+", "_", name), []).extend(re.findall(r"[^\s,;\"']+", uncommented))
    return options


def _monitors(words: Iterable[str]) -> set[str]:
    """A word is a name, an address, or a part of a list such as `[v2:[2001:db8::1]:3300/0,v1:192.0.2.1:6789/0]`."""
    addresses: set[str] = set()
    for word in words:
        endpoint = re.sub(r"^\[*(?:(?:v1|v2|any):)?\[?", "", word)
        ipv6 = _IPV6.match(endpoint)
        host = ipv6[0] if ipv6 else re.split(r"[]:/]", endpoint)[0]
        with suppress(OSError, UnicodeError):  # Ceph cannot reach that monitor either
            addresses.update(str(found[4][0]) for found in socket.getaddrinfo(host, None, type=socket.SOCK_DGRAM))
    return addresses


def _routed_source(peer: str) -> str | None:
    """Connecting a UDP socket chooses its source address, and sends nothing."""
    family = socket.AF_INET6 if ":" in peer else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect((peer, MONITOR_PORTS[0]))
        return str(ip_address(probe.getsockname()[0]))
    return None


def _connected_sources(monitors: Collection[str]) -> set[str]:
    """A running QEMU keeps its address after a route has changed. Each client has a connection to a monitor."""
    to_monitor = " or ".join(f"dport = :{port}" for port in MONITOR_PORTS)
    sources = set()
    for line in _output("ss", "--no-header", "--tcp", "--numeric", "state", "established", to_monitor).splitlines():
        source, peer = (end.rpartition(":")[0].partition("%")[0].strip("[]") for end in line.split()[2:4])
        if peer in monitors:
            sources.add(source)
    return sources


def _output(*command: str) -> str:
    try:
        return subprocess.run(command, capture_output=True, text=True, check=True, timeout=COMMAND_SECONDS).stdout
    except (OSError, subprocess.SubprocessError) as error:
        cause = error.stderr.strip() if isinstance(error, subprocess.CalledProcessError) else error
        raise OSError(errno.EIO, f"`{command[0]}` of iproute2 cannot read this host's addresses: {cause}") from error
