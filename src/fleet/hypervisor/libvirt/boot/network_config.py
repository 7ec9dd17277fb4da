"""The MAC addresses of a domain, and the `network-config` of its seed (cloud-init's version 2, which is netplan's)."""

from collections.abc import Sequence
from ipaddress import ip_address, ip_interface
from typing import Any, Final

from fleet.hypervisor.contract import DomainSpec
from fleet.model.interfaces import Interface, version_1_macs

METRIC_STEP: Final = 100  # netplan's metric for routes from DHCP
DEFAULT_ROUTES: Final = {4: "0.0.0.0/0", 6: "::/0"}  # older releases of cloud-init do not know `default`
NO_GATEWAY: Final = {4: "0.0.0.0", 6: "::"}  # noqa: S104 - nothing listens on it


def macs_of(spec: DomainSpec) -> list[str]:
    """compat(0.1.0): its guests are defined without `interfaces`."""
    return [interface.mac for interface in spec.interfaces] or version_1_macs(spec.uuid, len(spec.networks))


def seed_version(spec: DomainSpec) -> int:
    """See `model/interfaces.py`."""
    if not spec.interfaces:
        return 1
    if has_slots(spec.interfaces):
        return 4
    has_routes = any(_host_routes(interface, METRIC_STEP) for interface in spec.interfaces)
    return 3 if spec.gateway_routes and has_routes else 2


def has_slots(interfaces: Sequence[Interface]) -> bool:
    return any(interface.slot is not None for interface in interfaces)


def interface_settings(interface: Interface, index: int, *, gateway_routes: bool) -> dict[str, Any]:
    """Return what the versions from 2 on add for an interface. Earlier interfaces have the preferred routes."""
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
    routes = _host_routes(interface, metric) if gateway_routes else []
    for gateway in interface.gateways:
        route = {"to": DEFAULT_ROUTES[ip_address(gateway).version], "via": gateway, "metric": metric}
        if not interface.has_in_subnet(gateway):
            route["on-link"] = True
        routes.append(route)
    if routes:
        settings["routes"] = routes
    if interface.dns:
        settings["nameservers"] = {"addresses": list(interface.dns)}
    if interface.search:
        settings.setdefault("nameservers", {})["search"] = list(interface.search)
    return settings


def _host_routes(interface: Interface, metric: int) -> list[dict[str, Any]]:
    """Return the routes to gateways outside the subnets. cloud-init passes `on-link` and `scope` only to netplan.

    A route without `via` crashes its renderers for ifupdown and sysconfig, so the unspecified address stands for none.
    ifupdown gets a `route add` that names no device. There, only a route via the guest's own address finds the link,
    and IPv6 allows no such route.
    """
    routes: list[dict[str, Any]] = []
    for gateway in map(ip_address, interface.gateways):
        if interface.has_in_subnet(str(gateway)):
            continue
        if gateway.version == 4:
            own = next(address.ip for address in map(ip_interface, interface.addresses) if address.version == 4)
            routes.append({"to": f"{gateway}/32", "via": NO_GATEWAY[4], "metric": metric})
            routes.append({"to": f"{gateway}/32", "via": str(own), "metric": metric + 1})
        elif not gateway.is_link_local:  # every interface has a route to those
            routes.append({"to": f"{gateway}/128", "via": NO_GATEWAY[6], "metric": metric})
    return routes
