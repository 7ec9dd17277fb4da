"""`fleet.cloud.instance_info`."""

from ansible_collections.fleet.cloud.plugins.plugin_utils.action import FleetAction
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import CannotApply, ModuleRun


class ActionModule(FleetAction):
    def apply(self, run: ModuleRun) -> None:
        filters = run.given("name", "node", "state")
        if not run.options["all_namespaces"]:
            filters["namespace"] = run.namespace
        elif run.options["namespace"]:
            raise CannotApply("namespace and all_namespaces exclude each other; keep one of them")
        run.result["instances"] = run.client.get_all("/instances", tag=run.options["tags"], **filters)
