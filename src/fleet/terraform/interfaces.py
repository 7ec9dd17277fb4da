"""`floating_addresses` and `filters` of `fleet_instance`. Each manages only the networks that it names."""

from collections.abc import Mapping
from ipaddress import ip_address
from typing import Any, Final

from tf.types import Map

from fleet.client import Instance
from fleet.terraform.attributes import BOOLEAN, TEXTS, Argument, Change, State, without_nulls


def _floating(by_network: dict[str, Any]) -> dict[str, set[object]]:
    return {name: set(map(ip_address, addresses)) for name, addresses in without_nulls(by_network).items()}


ARGUMENTS: Final = (
    Argument(
        "floating_addresses",
        Map(TEXTS),
        Change.IN_PLACE,
        "What else passes the filter, by network; admin only",
        {},
        _floating,
    ),
    Argument("filters", Map(BOOLEAN), Change.IN_PLACE, "false turns it off, by network; admin only", {}, without_nulls),
)
NAMES: Final = tuple(argument.name for argument in ARGUMENTS)


def changes(prior: State, planned: State) -> dict[str, Any]:
    """A network that an argument no longer names gets its filter back, or loses its floating addresses."""
    body = {}
    left = set(prior["networks"]) - set(planned["networks"])
    if planned["fixed_addresses"] != prior["fixed_addresses"]:
        # With an empty entry, fleet refuses to keep addresses that the configuration no longer has.
        fixed = without_nulls(planned["fixed_addresses"])
        body["fixed_addresses"] = {name: fixed.get(name, {}) for name in without_nulls(planned["networks"])}
    for name, strict in zip(NAMES, ([], True), strict=True):
        if planned[name] != prior[name]:
            body[name] = dict.fromkeys(without_nulls(prior[name]).keys() - left, strict) | without_nulls(planned[name])
    return body


def actual(instance: Instance, state: State, node_networks: Mapping[str, str]) -> State:
    interfaces = {
        interface["network"]: {**interface, "filtered": interface["filtered"] or interface["basic_filter"]}
        for interface in instance.interfaces
    }
    values: State = {}
    for name, field in zip(NAMES, ("floating", "filtered"), strict=True):
        named = {network: interfaces.get(node_networks.get(network, network)) for network in without_nulls(state[name])}
        values[name] = {network: interface[field] for network, interface in named.items() if interface}
    return values
