"""The gateways and DNS servers that an interface takes from its cluster network, when it joins and at each start.

| its address                                    | it gets                                         |
|------------------------------------------------|-------------------------------------------------|
| automatic                                      | the gateway of that subnet, and the DNS servers |
| named, inside a subnet                         | the same                                        |
| named, outside the subnets                     | nothing, and a warning                          |
| named before `InterfaceSettings.inherits` came | nothing: its owner may not want a default route |

A named gateway or list of DNS servers always wins.
"""

from collections.abc import Mapping

from fleet.model.networks.address_range import version_of
from fleet.model.networks.cluster_network import ClusterNetwork, Networks
from fleet.model.networks.fixed_addresses import FixedAddresses, without_prefix
from fleet.model.networks.interface_settings import InterfaceSettings
from fleet.model.request import InstanceRequest


def leaves_to_network(named: FixedAddresses, network: ClusterNetwork) -> bool:
    """Whether a named address lies in a subnet, and comes without a gateway or without DNS servers."""
    inside = {version_of(address) for address in named.addresses if network.has_in_subnet(without_prefix(address))}
    return bool(inside) and not (named.dns and inside.issubset(map(version_of, named.gateways)))


def inherited(settings: InterfaceSettings, named: FixedAddresses, network: ClusterNetwork) -> InterfaceSettings:
    """Return the settings with the network's present values. An address outside its subnets keeps its gateway."""
    automatic = settings.automatic
    hosts = [without_prefix(address) for address in automatic.addresses]
    if settings.inherits:
        hosts += map(without_prefix, named.addresses)
    subnets = [subnet for subnet in network.subnets if any(host in subnet for host in hosts)]
    followed = {subnet.version for subnet in subnets}
    gateways = [gateway for gateway in automatic.gateways if version_of(gateway) not in followed]
    # A router has the address of the gateway itself.
    gateways += [subnet.gateway for subnet in subnets if subnet.gateway and subnet.gateway not in hosts]
    present = {
        "addresses": [_with_present_prefix(address, network) for address in automatic.addresses],
        "gateways": gateways,
        "dns": network.dns if subnets else automatic.dns,
    }
    return settings.model_copy(update={"automatic": automatic.model_copy(update=present)})


def with_present_settings(request: InstanceRequest, networks: Networks) -> InstanceRequest:
    interfaces = dict(request.interfaces)
    for name in interfaces.keys() & networks.keys():
        named = request.fixed_addresses.get(name, FixedAddresses())
        interfaces[name] = inherited(interfaces[name], named, networks[name])
    return request.model_copy(update={"interfaces": interfaces})


def with_named(settings: InterfaceSettings, named: FixedAddresses, network: ClusterNetwork) -> InterfaceSettings:
    """Return the settings after the admin has named other values. The guest reads them at its start."""
    own_versions = set(map(version_of, settings.automatic.addresses))
    gateways = [gateway for gateway in settings.automatic.gateways if version_of(gateway) in own_versions]
    dns = settings.automatic.dns if own_versions else []
    automatic = settings.automatic.model_copy(update={"gateways": gateways, "dns": dns})
    changed = settings.model_copy(update={"automatic": automatic, "inherits": leaves_to_network(named, network)})
    return inherited(changed, named, network)


def outside_warnings(by_network: Mapping[str, FixedAddresses], networks: Networks) -> tuple[str, ...]:
    """`by_network` can have the names of cluster networks, or of their node networks."""
    warnings = []
    for network in networks.values():
        named = by_network.get(network.name) or by_network.get(network.node_network)
        if named is None or not network.subnets:
            continue
        subnets = " and ".join(str(subnet.prefix) for subnet in network.subnets)
        warnings += [
            f"{address} is outside {subnets}, so it gets no gateway and no DNS server from network {network.name}"
            for address in map(without_prefix, named.addresses)
            if not network.has_in_subnet(address)
        ]
    return tuple(warnings)


def _with_present_prefix(address: str, network: ClusterNetwork) -> str:
    """The new gateway of a widened subnet may lie outside the old prefix."""
    subnet = network.subnet_of(without_prefix(address))
    return subnet.with_prefix(without_prefix(address)) if subnet else address
