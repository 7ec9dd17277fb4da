"""`fleet_quota`. It owns all limits of its namespace, so one that the configuration leaves out is removed."""

from typing import Any, Final

from tf.iface import CreateContext, DeleteContext, ImportContext, ReadContext, UpdateContext
from tf.utils import Diagnostics

from fleet.client import Quota
from fleet.terraform.attributes import NUMBER, NUMBER_MAP, TEXT, Argument, Change, State, output, without_nulls
from fleet.terraform.problems import Problem, reporting, warn
from fleet.terraform.resource import FleetResource, applied

UNLIMITED: Final = -1  # a state holds no null, and 0 is a limit
LIMITS: Final = {
    "limit_cpus": "vCPUs",
    "limit_memory_mb": "Memory in MiB",
    "limit_disk_gb": "Disk in GiB, in all pools",
    "limit_instances": "Instances",
}
RESOURCE_LIMITS: Final = "limit_resources"


class QuotaResource(FleetResource):
    NAME = "quota"
    ARGUMENTS = (
        Argument("namespace", TEXT, Change.REPLACES, "The namespace that it limits"),
        *(
            Argument(name, NUMBER, Change.IN_PLACE, f"{text}; -1: unlimited", UNLIMITED)
            for name, text in LIMITS.items()
        ),
        Argument(RESOURCE_LIMITS, NUMBER_MAP, Change.IN_PLACE, "Limits by resource, such as `gpus`", {}, without_nulls),
    )
    OUTPUTS = (output("id", TEXT, "The namespace"),)

    @reporting
    def create(self, ctx: CreateContext, planned: State) -> State:
        namespace = planned["namespace"]
        if self.connection.client.quotas.find(namespace):
            raise Problem(f"the namespace {namespace} has a quota already; import it with the id {namespace}")
        return self._apply(ctx.diagnostics, planned)

    @reporting
    def read(self, ctx: ReadContext, current: State) -> State | None:
        quota = self.connection.client.quotas.find(current["namespace"])
        return self.refreshed(current, _state_of(quota)) if quota else None

    @reporting
    def update(self, ctx: UpdateContext, current: State, planned: State) -> State:
        return self._apply(ctx.diagnostics, planned)

    @reporting
    def delete(self, ctx: DeleteContext, current: State) -> None:
        quotas = self.connection.client.quotas
        if quotas.find(current["namespace"]):
            quotas.unset(current["namespace"])

    @reporting
    def import_(self, ctx: ImportContext, id: str) -> State:  # noqa: A002 - the name in `tf`
        return _state_of(self.connection.client.quotas.get(id))

    def _apply(self, diagnostics: Diagnostics, planned: State) -> State:
        limits: Any = {name: planned[name] for name in LIMITS if planned[name] != UNLIMITED}
        limits[RESOURCE_LIMITS] = without_nulls(planned[RESOURCE_LIMITS])
        quota = self.connection.client.quotas.replace(planned["namespace"], **limits)
        warn(diagnostics, quota.warnings)
        return applied(planned, _state_of(quota))


def _state_of(quota: Quota) -> State:
    limits = {name: UNLIMITED if quota.raw[name] is None else quota.raw[name] for name in LIMITS}
    return {"id": quota.namespace, "namespace": quota.namespace, **limits, RESOURCE_LIMITS: quota.limit_resources}
