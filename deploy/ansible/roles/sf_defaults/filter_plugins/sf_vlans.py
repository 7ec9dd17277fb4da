"""Reads `sf_vlans` and checks it against the inventory. sf_hypervisor/files/sf-vlans checks it against each host."""

import re
import sys
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TypedDict

sys.path.insert(0, str(Path(__file__).resolve().parents[5] / "src"))

# fleet need not be installed on the controller.
from fleet.model.networks.network import NetworkKind, parse_networks

ID_MAX = 4094
# Linux allows 15 characters, and an id takes up to five of them.
TRUNK_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_-]{0,9}")
PORT_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,14}")
ID_RANGE = re.compile(r"([0-9]{1,4})(?:-([0-9]{1,4}))?")
EXAMPLE = "{trunk: {port: eno2, ids: [20, 30-39]}}"


class Vlan(TypedDict):
    bridge: str  # also the name of the node network
    device: str
    port: str
    id: int


def parse_vlans(trunks: object) -> list[Vlan]:
    if not isinstance(trunks, Mapping):
        raise ValueError(f"accepted is a mapping such as {EXAMPLE}")  # noqa: TRY004 - a fault of the inventory
    vlans = []
    for name, trunk in trunks.items():
        if not isinstance(name, str) or not TRUNK_NAME.fullmatch(name):
            raise ValueError(f"the name {name!r} must be a letter and up to 9 more letters, digits, '_' or '-'")
        if not isinstance(trunk, Mapping) or set(trunk) != {"port", "ids"} or not isinstance(trunk["ids"], list):
            raise ValueError(f"{name} takes a port and a list of ids, as in {EXAMPLE}")
        port = trunk["port"]
        if not isinstance(port, str) or not PORT_NAME.fullmatch(port):
            raise ValueError(f"the port of {name} is {port!r}; accepted is the name of an interface")
        ids = sorted(number for entry in trunk["ids"] for number in _ids(name, entry))
        vlans += [Vlan(bridge=f"{name}-{number}", device=f"{name}.{number}", port=port, id=number) for number in ids]
    for (port, number), count in Counter((vlan["port"], vlan["id"]) for vlan in vlans).items():
        if count > 1:
            raise ValueError(f"VLAN {number} of {port} is listed twice")
    return vlans


def _ids(trunk: str, entry: object) -> range:
    match = ID_RANGE.fullmatch(str(entry))
    if match:
        first = int(match[1])
        last = int(match[2] or first)
        if 1 <= first <= last <= ID_MAX:
            return range(first, last + 1)
    raise ValueError(f"{trunk} has the id {entry!r}; accepted is a number from 1 to {ID_MAX}, or a range such as 30-39")


def vlan_settings(vlans: Sequence[Vlan]) -> dict[str, list[str]]:
    """Return the entries that the VLANs add to keys of /etc/sf/config."""
    names = [vlan["bridge"] for vlan in vlans]
    return {"NODE_NETWORKS": [f"{name}=bridge:{name}" for name in names], "NODE_CLOSED_NETWORKS": names}


def vlan_faults(trunks: object, bridges: Mapping[str, str], networks: str) -> list[str]:
    """`bridges` and `networks` are sf_bridges and sf_node_networks, which have passed their own checks."""
    try:
        vlans = parse_vlans(trunks)
    except ValueError as error:
        return [str(error)]
    if not vlans:
        return []
    ports = {vlan["port"] for vlan in vlans}
    names = {vlan["bridge"] for vlan in vlans} | {vlan["device"] for vlan in vlans}
    faults = []
    for bridge, port in bridges.items():
        if port in ports or bridge in ports:
            faults.append(f"guests on {bridge} of sf_bridges could send into every VLAN; give it another port")
        if bridge in names:
            faults.append(f"{bridge} is also in sf_bridges")
    listed = parse_networks(networks)
    if not listed:
        faults.append("a VLAN cannot be the default network; name another one in sf_node_networks")
    # Under a second name, a VLAN would be open to all tenants.
    faults += [
        f"remove {network.name} from sf_node_networks; the role adds each VLAN under its own name"
        for network in listed
        if network.name in names or (network.kind is NetworkKind.BRIDGE and network.source in names)
    ]
    if faults:
        return faults
    try:
        parse_networks(",".join([networks, *vlan_settings(vlans)["NODE_NETWORKS"]]))
    except ValueError as error:
        return [f"with sf_node_networks, the host {error}"]
    return []


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        return {"sf_parse_vlans": parse_vlans, "sf_vlan_settings": vlan_settings, "sf_vlan_faults": vlan_faults}
