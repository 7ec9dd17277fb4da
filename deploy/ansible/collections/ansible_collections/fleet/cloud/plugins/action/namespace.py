"""`fleet.cloud.namespace`."""

from ansible_collections.fleet.cloud.plugins.plugin_utils.action import FleetAction
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import ModuleRun

from fleet.client import NotFound


class ActionModule(FleetAction):
    def apply(self, run: ModuleRun) -> None:
        name = run.options["name"]
        wanted = run.options["state"]
        namespaces = run.client.namespaces
        with run.alone("namespace", name):
            try:
                namespace = namespaces.get(name)
            except NotFound:
                namespace = None
            current = "absent" if namespace is None else "present"
            if current != wanted and not run.is_check:
                if wanted == "present":
                    namespace = namespaces.create(name)
                else:
                    namespaces.delete(name)
                    namespace = None
        run.record({"state": current}, {"state": wanted})
        run.result["namespace"] = namespace and namespace.raw
