"""`fleet.cloud.node_info`."""

from ansible_collections.fleet.cloud.plugins.plugin_utils.action import FleetAction
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import ModuleRun

from fleet.client import NotFound


class ActionModule(FleetAction):
    def apply(self, run: ModuleRun) -> None:
        name = run.options["name"]
        try:
            nodes = run.client.nodes.list() if name is None else [run.client.nodes.get(name)]
        except NotFound:
            nodes = []
        run.result["nodes"] = [node.raw for node in nodes]
