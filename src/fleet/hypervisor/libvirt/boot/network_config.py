"""The MAC addresses of a domain, and the `network-config` of its seed (cloud-init's version 2, which is netplan's)."""

from collections.abc import Sequence
from dataclasses import replace
from ipaddress import ip_address, ip_interface
from typing import Any, Final

from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.networks.address_range import version_of
from fleet.model.networks.interfaces import PORTABLE_SEED_VERSION, Interface, version_1_macs

METRIC_STEP: Final = 100  # netplan's metric for routes from DHCP
GATEWAY6_METRIC: Final = 1024  # the kernel's default
DEFAULT_ROUTES: Final = {4: "0.0.0.0/0", 6: "::/0"}  # older releases of cloud-init do not know `default`
NO_GATEWAY: Final = {4: "0.0.0.0", 6: "::"}  # noqa: S104 - nothing listens on it


def macs_of(spec: DomainSpec) -> list[str]:
    """stored(0.1.0): its guests are defined without `interfaces`, and have MAC addresses of version 1."""
    return [interface.mac for interface in spec.interfaces] or version_1_macs(spec.uuid, len(spec.networks))


def seed_version(spec: DomainSpec) -> int:
    """See `model/networks/interfaces.py`."""
    if not spec.interfaces:
        return 1
    if has_slots(spec.interfaces):
        return PORTABLE_SEED_VERSION if spec.portable_seed else 4
    has_ipv6_gateway = any(6 in map(version_of, interface.gateways) for interface in spec.interfaces)
    if spec.portable_seed and has_ipv6_gateway:
        return PORTABLE_SEED_VERSION
    has_routes = any(_host_routes(interface, METRIC_STEP) for interface in spec.interfaces)
    return 3 if spec.gateway_routes and has_routes else 2


def has_slots(interfaces: Sequence[Interface]) -> bool:
    return any(interface.slot is not None for interface in interfaces)


def ethernets(
    macs: Sequence[str], interfaces: Sequence[Interface], *, gateway_routes: bool, portable: bool
) -> dict[str, dict[str, Any]]:
    """Return the settings by the name of the device. Earlier interfaces have the preferred routes."""
    slots = [interface.slot for interface in interfaces] if has_slots(interfaces) else range(len(macs))
    devices = {}
    for index, mac in enumerate(macs):
        name = f"eth{slots[index]}"
        devices[name] = {
            "match": {"macaddress": mac},
            "set-name": name,  # only netplan finds an interface without it
            "dhcp4": True,
            "optional": index > 0,
        }
        if not interfaces:
            continue
        metric = METRIC_STEP * (index + 1)
        if portable:
            devices[name] |= _portable_settings(interfaces[index], metric, earlier=interfaces[:index])
        else:
            devices[name] |= _settings(interfaces[index], metric, gateway_routes=gateway_routes)
    return devices


def _settings(interface: Interface, metric: int, *, gateway_routes: bool) -> dict[str, Any]:
    """Return what the versions 2 to 4 add for an interface."""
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
    routes += [_default_route(interface, gateway, metric) for gateway in interface.gateways]
    if routes:
        settings["routes"] = routes
    if interface.dns:
        settings["nameservers"] = {"addresses": list(interface.dns)}
    if interface.search:
        settings.setdefault("nameservers", {})["search"] = list(interface.search)
    return settings


def _portable_settings(interface: Interface, metric: int, *, earlier: Sequence[Interface]) -> dict[str, Any]:
    """Return what version 5 adds for an interface.

    Except for netplan, cloud-init attaches all `routes` to the first address, or to DHCP. An IPv6 route there comes
    before its address in ifupdown, and crashes the renderer for NetworkManager if it is the first and has a metric.
    Only `gateway6` reaches the IPv6 address. It takes no metric, so only one interface can have it.
    """
    servers = interface.dns
    if interface.filtered:  # NetworkManager refuses a profile that has a server of a disabled IP version
        servers = tuple(server for server in servers if interface.has_version(version_of(server)))
    ipv4 = replace(
        interface,
        addresses=tuple(sorted(interface.addresses, key=version_of)),
        gateways=tuple(gateway for gateway in interface.gateways if version_of(gateway) == 4),
        dns=servers,
    )
    settings = _settings(ipv4, metric, gateway_routes=True)
    if interface.filtered:
        settings["dhcp4"] = False
        settings.pop("dhcp-identifier", None)
        settings.pop("dhcp4-overrides", None)
    if interface.ignores_advertisements:
        settings["accept-ra"] = False

    gateway = next((gateway for gateway in interface.gateways if version_of(gateway) == 6), None)
    if gateway is None:
        return settings
    is_first = not any(6 in map(version_of, other.gateways) for other in earlier)
    if is_first and (interface.has_in_subnet(gateway) or ip_address(gateway).is_link_local):
        settings["gateway6"] = gateway
    else:
        to_gateway = {"to": f"{gateway}/128", "via": NO_GATEWAY[6]}
        default = _default_route(interface, gateway, GATEWAY6_METRIC + metric)
        settings["routes"] = [*settings.get("routes", ()), to_gateway, default]
    return settings


def _default_route(interface: Interface, gateway: str, metric: int) -> dict[str, Any]:
    route = {"to": DEFAULT_ROUTES[version_of(gateway)], "via": gateway, "metric": metric}
    if not interface.has_in_subnet(gateway):
        route["on-link"] = True
    return route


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
