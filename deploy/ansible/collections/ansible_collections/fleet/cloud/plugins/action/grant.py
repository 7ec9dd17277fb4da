"""`fleet.cloud.grant`."""

from typing import Any

from ansible_collections.fleet.cloud.plugins.plugin_utils.action import FleetAction
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import ModuleRun

from fleet.client import Conflict, Grant, NotFound


class ActionModule(FleetAction):
    def apply(self, run: ModuleRun) -> None:
        holder = run.given("email", "subject", "group")
        with run.alone("grant", run.namespace, *holder.values()):
            try:
                grants = run.client.grants.find(run.namespace, **holder)
            except NotFound:  # the namespace; a create reports that
                grants = []
            grant = next((grant for grant in grants if grant.state != "inactive"), None)
            if run.options["state"] == "present":
                grant = _keep(run, grant, holder)
            else:
                for unwanted in grants:
                    _delete(run, unwanted)
                grant = grant if run.is_check else None
        run.result["grant"] = grant and grant.raw


def _keep(run: ModuleRun, grant: Grant | None, holder: dict[str, Any]) -> Grant | None:
    run.require("role", purpose="a grant")
    rights = run.given("role", "tag")
    before = _values_of(grant)
    after = {"state": "active", **rights}
    if after == before:
        return grant
    if run.is_check:
        try:
            body = {"namespace": run.namespace, **holder, **rights}
            run.warn(*run.client.request("POST", "/auth/grants?dry_run=true", body)["warnings"])
        except (NotFound, Conflict):  # an earlier task of this check would have added the namespace or the provider
            pass
    else:
        grant = run.client.grants.create(run.namespace, **holder, **rights)
        run.warn(*grant.warnings)
        after = _values_of(grant)
    run.record(before, after)
    return grant


def _delete(run: ModuleRun, grant: Grant) -> None:
    with_descendants = run.options["with_descendants"]
    if run.is_check:
        query = {"dry_run": True, "with_descendants": with_descendants}
        run.warn(*run.client.request("DELETE", f"/auth/grants/{grant.id}", query=query)["warnings"])
    else:
        run.warn(*run.client.grants.delete(grant.id, with_descendants=with_descendants).warnings)
    run.record(_values_of(grant), _values_of(None))


def _values_of(grant: Grant | None) -> dict[str, Any]:
    if grant is None:
        return {"state": "absent"}
    return {name: grant.raw[name] for name in ("state", "role", "tag") if grant.raw[name] is not None}
