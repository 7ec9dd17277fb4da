"""`fleet_network`."""

from typing import Any, Final

from tf.iface import CreateContext, DeleteContext, ImportContext, ReadContext, UpdateContext
from tf.types import TfType

from fleet.client import Conflict, Network
from fleet.client.networks import meaning_of
from fleet.terraform.attributes import BOOLEAN, TEXT, TEXTS, Argument, Change, State, output, without_nulls
from fleet.terraform.problems import exists_already, reporting, warn
from fleet.terraform.resource import FleetResource, applied


def _setting(name: str, kind: TfType, description: str, default: Any) -> Argument:
    return Argument(
        name, kind, Change.IN_PLACE, description, default, lambda value: meaning_of(name, without_nulls(value))
    )


SETTINGS: Final = (
    _setting("subnet", TEXT, "IPv4 or IPv6, such as `192.0.2.0/24`", ""),
    _setting("gateway", TEXT, "The guests' default router", ""),
    _setting("dns", TEXTS, "Name servers", []),
    _setting("range", TEXT, "The addresses that fleet gives to guests: `FIRST-LAST`", ""),
    _setting("second_subnet", TEXT, "A subnet of the other IP version", ""),
    _setting("second_gateway", TEXT, "The default router in the second subnet", ""),
    _setting("second_range", TEXT, "The range in the second subnet", ""),
    _setting("exclude", TEXTS, "Addresses and ranges that fleet keeps back", []),
    _setting("namespaces", TEXTS, "Only these can join it; default: all", []),
    _setting("filter", BOOLEAN, "New guests cannot pose as another guest or a server", default=True),
)


class NetworkResource(FleetResource):
    NAME = "network"
    ARGUMENTS = (
        Argument("name", TEXT, Change.REPLACES, "What instances call it"),
        Argument("node_network", TEXT, Change.REPLACES, "The network of the nodes, such as `trunk-20`"),
        *SETTINGS,
    )
    OUTPUTS = (output("id", TEXT, "The name"),)

    @reporting
    def create(self, ctx: CreateContext, planned: State) -> State:
        networks = self.connection.client.networks
        name = planned["name"]
        settings = {setting: value for setting, value in _settings_of(planned).items() if value is not None}
        try:
            network = networks.create(name, node_network=planned["node_network"], **settings)
        except Conflict as refusal:
            if networks.find(name) is None:
                raise
            raise exists_already(refusal, name) from None
        warn(ctx.diagnostics, network.warnings)
        return applied(planned, _state_of(network))

    @reporting
    def read(self, ctx: ReadContext, current: State) -> State | None:
        network = self.connection.client.networks.find(current["id"])
        return None if network is None else self.refreshed(current, _state_of(network))

    @reporting
    def update(self, ctx: UpdateContext, current: State, planned: State) -> State:
        before = _settings_of(current)
        changes = {name: value for name, value in _settings_of(planned).items() if value != before[name]}
        if changes:  # else a value has only become sensitive
            network = self.connection.client.networks.update(current["id"], **changes)
            warn(ctx.diagnostics, network.warnings)
        return applied(planned, current)

    @reporting
    def delete(self, ctx: DeleteContext, current: State) -> None:
        networks = self.connection.client.networks
        if networks.find(current["id"]):
            networks.delete(current["id"])

    @reporting
    def import_(self, ctx: ImportContext, id: str) -> State:  # noqa: A002 - the name in `tf`
        return _state_of(self.connection.client.networks.get(id))


def _settings_of(state: State) -> dict[str, Any]:
    values = {setting.name: without_nulls(state[setting.name]) for setting in SETTINGS}
    return {name: None if value == "" else value for name, value in values.items()}


def _state_of(network: Network) -> State:
    settings = {setting.name: setting.wanted(vars(network)) for setting in SETTINGS}
    return {"id": network.name, "name": network.name, "node_network": network.node_network, **settings}
