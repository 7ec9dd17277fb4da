"""The MAC addresses of a domain, and the `network-config` of its seed (cloud-init's version 2, which is netplan's)."""

from ipaddress import ip_address, ip_interface
from typing import Any, Final

from fleet.hypervisor.contract import DomainSpec
from fleet.model.interfaces import Interface, version_1_macs

METRIC_STEP: Final = 100  # netplan's metric for routes from DHCP
DEFAULT_ROUTES: Final = {4: "0.0.0.0/0", 6: "::/0"}  # older releases of cloud-init do not know `default`


def macs_of(spec: DomainSpec) -> list[str]:
    return [interface.mac for interface in spec.interfaces] or version_1_macs(spec.uuid, len(spec.networks))


def interface_settings(interface: Interface, index: int) -> dict[str, Any]:
    """Return what version 2 of the seed adds for an interface. Earlier interfaces have the preferred routes."""
    metric = METRIC_STEP * (index + 1)
    own = [ip_interface(address) for address in interface.addresses]
    settings: dict[str, Any] = {}
    if any(address.version == 4 for address in own):
        settings["dhcp4"] = False
    else:
        # The default is a hash of /etc/machine-id, with which a fork would get the lease of its source.
        settings["dhcp-identifier"] = "mac"
        settings["dhcp4-overrides"] = {"route-metric": metric}
    if own:
        settings["addresses"] = list(interface.addresses)
    for gateway in map(ip_address, interface.gateways):
        route = {"to": DEFAULT_ROUTES[gateway.version], "via": str(gateway), "metric": metric}
        if not any(gateway in address.network for address in own):
            route["on-link"] = True
        settings.setdefault("routes", []).append(route)
    if interface.dns:
        settings["nameservers"] = {"addresses": list(interface.dns)}
    return settings
