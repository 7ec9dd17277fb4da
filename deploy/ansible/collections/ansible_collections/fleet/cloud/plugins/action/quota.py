"""`fleet.cloud.quota`."""

from typing import Any, Final

from ansible_collections.fleet.cloud.plugins.plugin_utils.action import FleetAction
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import ModuleRun, as_amounts

from fleet.client import Quota

LIMITS: Final = ("limit_cpus", "limit_memory_mb", "limit_disk_gb", "limit_instances")
UNLIMITED: Final = -1  # Ansible cannot tell null from an option that is left out


class ActionModule(FleetAction):
    def apply(self, run: ModuleRun) -> None:
        quotas = run.client.quotas
        with run.alone("quota", run.namespace):
            quota = quotas.find(run.namespace)
            before = _limits_of(quota)
            after = {} if run.options["state"] == "absent" else _wanted(run, before)
            if after != before and not run.is_check:
                if after:
                    quota = quotas.replace(run.namespace, **after)
                    run.warn(*quota.warnings)
                else:
                    quotas.unset(run.namespace)
                    quota = None
            run.record(before, after)
        run.result["quota"] = quota and quota.raw


def _limits_of(quota: Quota | None) -> dict[str, Any]:
    return _only_set({name: quota.raw[name] for name in (*LIMITS, "limit_resources")}) if quota else {}


def _wanted(run: ModuleRun, present: dict[str, Any]) -> dict[str, Any]:
    limits = present | run.given(*LIMITS)
    if run.options["limit_resources"] is not None:
        limits["limit_resources"] = as_amounts("limit_resources", run.options["limit_resources"])
    return _only_set(limits)


def _only_set(limits: dict[str, Any]) -> dict[str, Any]:
    return {name: limit for name, limit in limits.items() if limit not in (None, UNLIMITED, {})}
