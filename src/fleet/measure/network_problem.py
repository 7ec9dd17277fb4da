"""What cuts a node's guests off, or leaves them unfiltered, and has not been repaired by the host's own units."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from fleet.model.networks.network import NetworkKind, NodeNetwork
from fleet.sysfs.bridges import DEVICES, missing_uplink, uplinks_without_carrier

FIREWALL_PROBLEM: Final = Path("/run/sf-firewall/problem")  # the role's unit writes it while its repair fails
BRIDGES_NAMED_MAX: Final = 3  # a port can have hundreds of VLANs
FIREWALL_CHARACTERS_MAX: Final = 500  # the API refuses a sample with a long text


def read_network_problem(
    networks: Sequence[NodeNetwork], devices: Path = DEVICES, firewall_problem: Path = FIREWALL_PROBLEM
) -> str | None:
    bridges = sorted({network.source for network in networks if network.kind is NetworkKind.BRIDGE})
    uplinks = {bridge: missing_uplink(bridge, devices) for bridge in bridges}
    problems = [f"the bridge {bridge} lacks its uplink {uplink}" for bridge, uplink in uplinks.items() if uplink]
    if len(problems) > BRIDGES_NAMED_MAX:
        problems = [*problems[:BRIDGES_NAMED_MAX], f"{len(problems)} bridges in all lack theirs"]
    dead_links = sorted({link for bridge in bridges for link in uplinks_without_carrier(bridge, devices)})
    problems += [f"the uplink {link} has no carrier" for link in dead_links[:BRIDGES_NAMED_MAX]]
    if len(dead_links) > BRIDGES_NAMED_MAX:
        problems.append(f"{len(dead_links)} uplinks in all have none")
    with suppress(FileNotFoundError):
        problems.append(firewall_problem.read_text().strip()[:FIREWALL_CHARACTERS_MAX])
    return "; ".join(filter(None, problems)) or None


def read_offline_networks(networks: Sequence[NodeNetwork], devices: Path = DEVICES) -> list[str]:
    """Return the networks whose bridge has lost its way out of the host. A bridge without uplinks has none to lose."""
    return [
        network.name
        for network in networks
        if network.kind is NetworkKind.BRIDGE
        and (missing_uplink(network.source, devices) or uplinks_without_carrier(network.source, devices))
    ]
