"""`fleet.cloud.network`."""

from typing import Any, Final

from ansible_collections.fleet.cloud.plugins.plugin_utils.action import FleetAction
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import CannotApply, ModuleRun

from fleet.client import Network
from fleet.client.networks import meaning_of

SETTINGS: Final = (
    "subnet",
    "gateway",
    "dns",
    "range",
    "second_subnet",
    "second_gateway",
    "second_range",
    "exclude",
    "namespaces",
    "filter",
)


class ActionModule(FleetAction):
    def apply(self, run: ModuleRun) -> None:
        with run.alone("network", run.options["name"]):
            network = run.client.networks.find(run.options["name"])
            if run.options["state"] == "absent":
                network = network and _delete(run, network)
            elif network is None:
                network = _create(run)
            else:
                network = _update(run, network)
        run.result["network"] = network and network.raw


def _wanted(run: ModuleRun) -> dict[str, Any]:
    return {name: None if value == "" else value for name, value in run.given(*SETTINGS).items()}


def _delete(run: ModuleRun, network: Network) -> Network | None:
    if not run.is_check:
        run.client.networks.delete(network.name)
    run.record({name: getattr(network, name) for name in ("node_network", *SETTINGS)}, {})
    return network if run.is_check else None


def _create(run: ModuleRun) -> Network | None:
    name = run.options["name"]
    run.require("node_network", purpose=f"there is no network {name}, and a new one")
    fields = run.given("node_network") | _wanted(run)
    network = None
    if not run.is_check:
        network = run.client.networks.create(name, **fields)
        run.warn(*network.warnings)
    run.record({}, fields)
    return network


def _update(run: ModuleRun, network: Network) -> Network:
    if run.options["node_network"] not in {None, network.node_network}:
        raise CannotApply(f"network {network.name} is on {network.node_network}; to change that, delete it first")
    wanted = _wanted(run).items()
    changes = {
        name: value for name, value in wanted if meaning_of(name, value) != meaning_of(name, getattr(network, name))
    }
    before = {name: getattr(network, name) for name in changes}
    if changes and not run.is_check:
        network = run.client.networks.update(network.name, **changes)
        run.warn(*network.warnings)
    run.record(before, changes)
    return network
