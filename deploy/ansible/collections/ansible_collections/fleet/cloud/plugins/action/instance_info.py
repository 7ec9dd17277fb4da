"""`fleet.cloud.instance_info`."""

from ansible_collections.fleet.cloud.plugins.plugin_utils.action import FleetAction
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import ModuleRun


class ActionModule(FleetAction):
    def apply(self, run: ModuleRun) -> None:
        filters = run.given("name", "namespace", "node", "state")
        run.result["instances"] = run.client.get_all("/instances", tag=run.options["tags"], **filters)
