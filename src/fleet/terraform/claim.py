"""`fleet_claim`. An expired claim covers nothing and cannot be extended, so it is replaced."""

from typing import Final

from tf.iface import CreateContext, DeleteContext, ImportContext, ReadContext, UpdateContext
from tf.types import Unknown

from fleet.client import Claim, Conflict, NotFound
from fleet.terraform.attributes import BOOLEAN, NUMBER, NUMBER_MAP, TEXT, Argument, Change, State, output, without_nulls
from fleet.terraform.problems import Problem, exists_already, reporting, warn
from fleet.terraform.resource import FleetResource, Plan, applied

LIMITS: Final = ("limit_cpus", "limit_memory_mb", "limit_disk_gb")
RESOURCE_LIMITS: Final = "limit_resources"
LIFETIME: Final = "expires_in_seconds"


class ClaimResource(FleetResource):
    NAME = "claim"
    ARGUMENTS = (
        Argument("namespace", TEXT, Change.REPLACES, "The namespace that gets the capacity"),
        Argument("limit_cpus", NUMBER, Change.IN_PLACE, "vCPUs"),
        Argument("limit_memory_mb", NUMBER, Change.IN_PLACE, "Memory in MiB"),
        Argument("limit_disk_gb", NUMBER, Change.IN_PLACE, "Disk in GiB"),
        Argument(RESOURCE_LIMITS, NUMBER_MAP, Change.IN_PLACE, "Limits by resource, such as `gpus`", {}, without_nulls),
        Argument(LIFETIME, NUMBER, Change.IN_PLACE, "Counted from the apply that sets it; default: never", 0),
    )
    OUTPUTS = (
        output("id", TEXT, "The uuid"),
        output("expires_at", TEXT, "null: never"),
        output("expired", BOOLEAN, "If true, the next apply replaces it"),
    )

    def plan_update(self, prior: State, config: State) -> Plan:
        plan = super().plan_update(prior, config)
        if plan.state[LIFETIME] != prior[LIFETIME]:
            plan.state["expires_at"] = Unknown
        if prior["expired"]:
            plan.state["expired"] = False
            plan.replaced_by.append("expired")
        return plan

    @reporting
    def create(self, ctx: CreateContext, planned: State) -> State:
        namespace = planned["namespace"]
        limits = {name: planned[name] for name in LIMITS}
        try:
            claim = self.connection.client.claims.create(
                namespace,
                expires_in_seconds=planned[LIFETIME] or None,
                limit_resources=without_nulls(planned[RESOURCE_LIMITS]),
                **limits,
            )
        except Conflict as refusal:
            if refusal.code != "claim_exists":
                raise
            raise exists_already(refusal, namespace) from None
        warn(ctx.diagnostics, claim.warnings)
        return applied(planned, _state_of(claim))

    @reporting
    def read(self, ctx: ReadContext, current: State) -> State | None:
        claim = self._find(current)
        if claim is None:
            return None
        actual = _state_of(claim)
        if actual[LIFETIME] and current[LIFETIME]:  # fleet stores only the end, and an extension is no drift
            actual[LIFETIME] = current[LIFETIME]
        if actual[RESOURCE_LIMITS] == without_nulls(current[RESOURCE_LIMITS]):
            actual[RESOURCE_LIMITS] = current[RESOURCE_LIMITS]
        return actual

    @reporting
    def update(self, ctx: UpdateContext, current: State, planned: State) -> State:
        changes = {name: planned[name] for name in LIMITS if planned[name] != current[name]}
        old_resources = without_nulls(current[RESOURCE_LIMITS])
        new_resources = without_nulls(planned[RESOURCE_LIMITS])
        if new_resources != old_resources:
            changes[RESOURCE_LIMITS] = dict.fromkeys(old_resources) | new_resources
        if planned[LIFETIME] != current[LIFETIME]:
            changes[LIFETIME] = planned[LIFETIME] or None
        if not changes:  # a value has only become sensitive
            return applied(planned, current)
        claim = self.connection.client.claims.update(current["namespace"], current["id"], **changes)
        warn(ctx.diagnostics, claim.warnings)
        return applied(planned, _state_of(claim))

    @reporting
    def delete(self, ctx: DeleteContext, current: State) -> None:
        if self._find(current):
            self.connection.client.claims.delete(current["namespace"], current["id"])

    @reporting
    def import_(self, ctx: ImportContext, id: str) -> State:  # noqa: A002 - the name in `tf`
        """Take NAMESPACE for its active claim, or NAMESPACE/UUID."""
        claims = self.connection.client.claims
        namespace, _, uuid = id.partition("/")
        if uuid:
            return _state_of(claims.get(namespace, uuid))
        active = claims.active(namespace)
        if active is None:
            raise Problem(f"the namespace {namespace} has no active claim")
        return _state_of(active)

    def _find(self, state: State) -> Claim | None:
        try:
            return self.connection.client.claims.get(state["namespace"], state["id"])
        except NotFound:
            return None


def _state_of(claim: Claim) -> State:
    lifetime = round((claim.expires_at - claim.created_at).total_seconds()) if claim.expires_at else 0
    return {
        "id": claim.uuid,
        "namespace": claim.namespace,
        **{name: getattr(claim, name) for name in LIMITS},
        RESOURCE_LIMITS: claim.limit_resources,
        LIFETIME: lifetime,
        "expires_at": claim.raw["expires_at"],
        "expired": claim.expired,
    }
