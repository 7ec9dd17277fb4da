"""`/admin`: cluster-wide views, configuration and the audit trail. Admin only."""

import re
from dataclasses import asdict
from typing import Annotated, Any, Literal

from fastapi import Path, Query
from pydantic import AfterValidator, Field, field_validator
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.dry_run import takes_dry_run
from fleet.api.expected_body import NOTHING_EXPECTED, ExpectedBody
from fleet.api.hardware_schemas import ResourceSum
from fleet.api.paging import Page, PagingQuery
from fleet.api.problems import errors
from fleet.api.routers.claims import ClaimAnswer, claims_page
from fleet.api.routers.events import EventAnswer, EventSearch
from fleet.api.routers.nodes import NodeAnswer, NodePool, node_answer
from fleet.api.routing import make_router
from fleet.api.schemas import (
    Anything,
    NullIfEmpty,
    ResponseModel,
    Timestamp,
    json_bytes,
    json_response,
    response_in_parts,
    source,
)
from fleet.ledger.checks.verify import verify
from fleet.ledger.records.history import audit_names
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.config.config_groups import CLUSTER_GROUPS
from fleet.model.custom_resources import is_custom
from fleet.model.expected_values import Expected
from fleet.model.input_errors import kind_of
from fleet.model.nodes.node import NodeState, Scheduling
from fleet.model.storage.storage_pools import pool_of
from fleet.services.explaining.decisions import with_instances
from fleet.services.monitoring import hardware_map, overview, views
from fleet.services.runtime import cluster_config

router = make_router("admin", "/admin")
ObjectType = Literal[
    "instance",
    "node",
    "namespace",
    "claim",
    "cluster",
    "snapshot",
    "key",
    "person",
    "group",
    "image",
    "network",
    "setting",
]


class ResourceTotals(ResponseModel):
    """Sums of the positive values of all hypervisors that accept instances. Null means unlimited or unknown."""

    cpu_available: int | None
    ram_available: int | None = Field(description="MiB")
    disk_available: int | None = Field(description="GiB")


class ResourceNodes(ResponseModel):
    hypervisors: int
    in_total: int = Field(description="how many of them `total` includes")


class SupplyFigures(ResponseModel):
    limit: int
    committed: int
    available: int


class NodeResources(ResponseModel):
    """A hypervisor. `*_available` is negative above the limit. A null limit is unlimited or unknown."""

    state: NodeState
    scheduling: Scheduling
    takes_instances: bool
    takes_none_because: str | None = Field(
        description="its state, cordoned, draining, stale (its sample), storage_offline, unsized (no ledger row), "
        "or busy (its queue)"
    )
    sample_age_seconds: float | None
    cpu_max_per_instance: int | None
    cpu_schedulable: int | None
    cpu_schedulable_from_fallback: bool = Field(
        description="The sample lacks this figure, so it is the threads minus the reserved ones"
    )
    cpu_hard_max: int | None = Field(description="what the limit would be now; null: unlimited or unknown")
    cpu_measured: int | None
    cpu_committed: int | None = Field(description="0 also without a ledger row; null: the counters cannot be read")
    cpu_committed_row_present: bool | None
    cpu_limit: int | None = Field(description="the ledger row's own; no fallback")
    cpu_available: int | None = Field(description="the limit minus the larger of measured and committed")
    cpu_load_1: float | None
    cpu_load_5: float | None
    cpu_load_15: float | None
    expected_demand: float | None
    memory_reserved_mb: int | None
    memory_max: int | None
    memory_available: int | None
    ram_max_per_instance: int | None = Field(description="MiB that are free now, minus the reservation")
    ram_max: int | None = Field(description="the limit before the reservation and foreign guests are subtracted")
    ram_measured: int | None
    ram_committed: int | None
    sleepy_memory_mb: int | None
    wake_risk_mb: int | None
    ram_limit: int | None
    ram_available: int | None = Field(description="the smaller of what the ledger and the measurement leave")
    storage: str | None
    disk_total_gb: int | None
    disk_free_gb: int | None
    disk_reservation_gb: float | None
    disk_committed: int | None
    disk_limit: int | None
    disk_available: int | None
    storage_pools: dict[str, NodePool] | None
    instances_total: int | None
    instances_active: int | None
    custom_resources: dict[str, SupplyFigures] | None
    hardware_resources: dict[str, SupplyFigures] | None = Field(
        description="dedicated threads, huge pages by size, and locked memory"
    )
    instances_committed: int | None
    instances_limit: int | None
    queue_waiting: int | None


class ClusterCapacityAnswer(ResponseModel):
    """The cluster's capacity. Null means unlimited.

    `left_*` is available to new claims and to namespaces without a claim. `claims_unused_*` is reserved but unused.
    """

    total_cpus: int | None
    total_memory_mb: int | None
    total_disk_gb: int | None
    claimed_cpus: int
    claimed_memory_mb: int
    claimed_disk_gb: int
    claims_unused_cpus: int
    claims_unused_memory_mb: int
    claims_unused_disk_gb: int
    unclaimed_used_cpus: int
    unclaimed_used_memory_mb: int
    unclaimed_used_disk_gb: int
    overage_cpus: int
    overage_memory_mb: int
    overage_disk_gb: int
    left_cpus: int | None
    left_memory_mb: int | None
    left_disk_gb: int | None
    counted_nodes: int


class OverviewAnswer(ResponseModel):
    nodes: int
    nodes_active: int
    nodes_closed: int = Field(description="cordoned or draining")
    nodes_failing: int = Field(description="they rank last after a failed create")
    instances: int = Field(description="that hold capacity; one that moves counts on both nodes")
    gpus: int = Field(description="cards and MIG slices")
    gpus_used: int
    custom_resources: dict[str, ResourceSum]
    hardware_resources: dict[str, ResourceSum] = Field(
        description="dedicated threads, huge pages by size, and locked memory"
    )
    storage_pools: dict[str, ResourceSum] = Field(description="GiB by further pool; a shared one counts once")
    age_seconds: float = Field(description="of these sums and of the choice of `first_nodes`; at most 20")
    first_nodes: list[NodeAnswer] = Field(description="those that are not active, failing or closed come first")
    cluster: ClusterCapacityAnswer


class DifferenceAnswer(ResponseModel):
    row: str
    figure: str
    stored: int | str
    recomputed: int | str


class DriftAnswer(ResponseModel):
    """The result of a verification of the ledger."""

    count: int = Field(description="how many counters differ from the sum of the charges")
    differences: list[DifferenceAnswer] = Field(description="the first of them")
    verified_at: Timestamp
    age_seconds: float


class CorrectionAnswer(ResponseModel):
    row: str
    figure: str
    old: int
    new: int


class FailedPassAnswer(ResponseModel):
    at: Timestamp
    age_seconds: float
    since_last_good: bool = Field(description="no pass has succeeded since")
    code: str
    error: str


class PassAnswer(ResponseModel):
    """The last successful reconcile pass (null fields: there was none), and the last failed one."""

    ended_at: Timestamp | None
    age_seconds: float | None
    duration_seconds: float | None
    corrections: int | None = Field(description="how many counters it corrected; null: not kept")
    corrected: list[CorrectionAnswer] = Field(description="the first of them")
    stale: bool
    stale_after_seconds: int
    last_failure: FailedPassAnswer | None


class ResourcesAnswer(ResponseModel):
    total: ResourceTotals
    pools_available: dict[str, int] | None = Field(description="GiB by further storage pool; a shared one counts once")
    nodes: ResourceNodes
    per_node: dict[str, NodeResources]
    cluster: ClusterCapacityAnswer | None
    drift: DriftAnswer | None = Field(description="null: there has been no verification, or it failed")
    last_pass: PassAnswer
    capacity_degraded: bool = Field(description="the counters could not be read, and are null")


class AuditEventAnswer(EventAnswer):
    object_type: str
    object_id: str
    instance_name: str | None = Field(
        None, description="`NAMESPACE/NAME`, also of a deleted instance; in `system`, `NAME`"
    )
    by: str | None = source("payload.by", None, "the author; null for what fleet does on its own")


class AuditSearch(EventSearch):
    object_type: ObjectType | None = Field(None, description="only this type of object")
    object_id: str | None = Field(
        None,
        min_length=1,
        max_length=255,
        description="only this name or uuid, also a former one or that of a deleted object; "
        "it may be written `NAMESPACE/NAME`",
    )
    by: str | None = Field(
        None, min_length=1, max_length=255, description="only this author, key name, person, `namespace/` or `prefix*`"
    )
    acts: bool = Field(False, serialization_alias="has_by", description="only events with an author")
    sign_ins: bool = Field(False, description="include the sign-ins; `message=signed in` lists only them")


class ConfigAnswer(ResponseModel):
    key: str
    value: str
    default: str
    is_set: bool = Field(description="false: the default applies")
    updated_at: Timestamp | None
    updated_by: NullIfEmpty
    meaning: str
    accepted: str = Field(description="the valid values, in words")
    warnings: list[str] = Field([], description="after a change: what conflicts with the use or other settings")


class ConfigGroupAnswer(ResponseModel):
    title: str
    explanation: str
    keys: list[str]


class ConfigBody(StrictModel):
    """A configuration value. Numbers and booleans are converted to text."""

    value: str | bool | int | float = Field(json_schema_extra={"maxLength": 1000})
    expected: Expected = Field(default_factory=dict)

    @field_validator("value", mode="before")
    @classmethod
    def _as_text(cls, value: Any) -> str:
        if not isinstance(value, str | int | float):
            raise ValueError(f"must be a string, a number, true or false, not {kind_of(value)}")  # noqa: TRY004
        return str(value).lower() if isinstance(value, bool) else str(value)


def _key_name(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z][A-Za-z0-9_]*", text):
        raise ValueError("must consist of letters, digits and '_'")
    return text


KeyPath = Annotated[str, AfterValidator(_key_name), Path(max_length=64)]


@router.get("/resources", operation_id="cluster_resources", response_model=ResourcesAnswer)
@needs(Permission.READ_CLUSTER)
def resources(ctx: ContextDep, *, verify: bool = False) -> Response:
    """Show free capacity per node and for the cluster, as placement computes it, and the ledger's health.

    `drift` is from the reconciler's last verification. With `verify`, the request verifies the ledger itself.
    """
    report = views.ResourceReport(ctx.database, ctx.configuration())
    # Each page is encoded at once and without its braces, so that only text accumulates.
    members = [part for page in report.node_pages() for part in (b",", json_bytes(page)[1:-1])]
    summary = json_bytes(report.summary(verify=verify)).removesuffix(b"}")
    return response_in_parts([summary, b',"per_node":{', *members[1:], b"}}"], "application/json")


@router.get("/overview", operation_id="cluster_overview")
@needs(Permission.READ_CLUSTER)
def show_overview(ctx: ContextDep) -> OverviewAnswer:
    """Show sums over all nodes, and the six nodes that most need attention. The cost does not grow with the fleet."""
    found = overview.read(ctx.database)
    return OverviewAnswer.of(
        found.sums,
        custom_resources={name: sums for name, sums in found.resources.items() if is_custom(name)},
        hardware_resources={name: sums for name, sums in found.resources.items() if hardware_map.is_summed(name)},
        storage_pools={pool_of(name): sums for name, sums in found.resources.items() if pool_of(name)},
        age_seconds=found.age_seconds,
        first_nodes=[node_answer(node) for node in found.nodes],
        cluster=views.cluster_capacity(ctx.database),
    )


@router.get("/cluster-capacity", operation_id="cluster_capacity")
@needs(Permission.READ_CLUSTER)
def cluster_capacity(ctx: ContextDep) -> ClusterCapacityAnswer:
    """Show the cluster's total, claimed and remaining capacity."""
    return ClusterCapacityAnswer.of(views.cluster_capacity(ctx.database))


@router.get("/claims", operation_id="cluster_claims")
@needs(Permission.READ_CLUSTER)
def list_claims(ctx: ContextDep, caller: CallerDep, paging: PagingQuery) -> Page[ClaimAnswer]:
    """List the claims of all namespaces, including deleted namespaces, newest first."""
    return claims_page(ctx, caller, None, paging)


@router.get("/snapshot", operation_id="cluster_export", response_model=Anything)
@needs(Permission.READ_CLUSTER)
def cluster_view(ctx: ContextDep) -> Response:
    """Export everything that a decision can see, in the format of `fleet decide`."""
    return json_response(with_instances(ctx.database, ctx.views.export()).to_json())


@router.post("/ledger/verify", operation_id="ledger_verify", response_model=Anything)
@needs(Permission.READ_CLUSTER)
def verify_ledger(ctx: ContextDep) -> Response:
    """Recompute every counter from the charges; list differences and nodes over their limit. Changes nothing."""
    return json_response(asdict(verify(ctx.database)))


@router.get("/config", operation_id="config_list")
@needs(Permission.READ_CLUSTER)
def list_config(ctx: ContextDep) -> Page[ConfigAnswer]:
    """List the cluster-wide keys."""
    return Page(items=[ConfigAnswer.of(entry) for entry in cluster_config.listing(ctx.database)], next_cursor=None)


@router.get("/config-groups", operation_id="config_group_list")
@needs(Permission.READ_CLUSTER)
def list_config_groups() -> Page[ConfigGroupAnswer]:
    """List the subjects of the cluster-wide keys."""
    return Page(items=[ConfigGroupAnswer.of(group) for group in CLUSTER_GROUPS], next_cursor=None)


@router.get("/config/{key}", operation_id="config_show")
@needs(Permission.READ_CLUSTER)
def show_config(ctx: ContextDep, key: KeyPath) -> ConfigAnswer:
    """Show a cluster-wide key. For a node-local key, the error says where to set it."""
    return ConfigAnswer.of(cluster_config.get(ctx.database, key))


@router.put("/config/{key}", operation_id="config_set", responses=errors(409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def put_config(ctx: ContextDep, caller: CallerDep, key: KeyPath, body: ConfigBody) -> ConfigAnswer:
    """Set a key. This process uses it at once, all others within `SCHEDULER_CACHE_TIMEOUT` seconds."""
    entry = cluster_config.put(
        ctx.database,
        key,
        str(body.value),
        expected=body.expected,
        by=caller.by,
        reservations=ctx.configuration.reservations,
    )
    ctx.configuration.forget()
    warnings = cluster_config.warnings_after(
        ctx.database, ctx.views.peek().frame, entry, ctx.configuration.reservations
    )
    return ConfigAnswer.of(entry, warnings=warnings)


@router.delete("/config/{key}", operation_id="config_reset", responses=errors(409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def reset_config(
    ctx: ContextDep, caller: CallerDep, key: KeyPath, body: ExpectedBody = NOTHING_EXPECTED
) -> ConfigAnswer:
    """Reset a key to its default."""
    entry = cluster_config.reset(
        ctx.database, key, expected=body.expected, by=caller.by, reservations=ctx.configuration.reservations
    )
    ctx.configuration.forget()
    warnings = cluster_config.warnings_after(
        ctx.database, ctx.views.peek().frame, entry, ctx.configuration.reservations
    )
    return ConfigAnswer.of(entry, warnings=warnings)


@router.get("/events", operation_id="cluster_events")
@needs(Permission.READ_CLUSTER)
def list_events(ctx: ContextDep, search: Annotated[AuditSearch, Query()]) -> Page[AuditEventAnswer]:
    """Search the cluster's audit trail. A page may be short or empty and still have a `next_cursor`."""
    page = search.matching(ctx, AuditEventAnswer, audit_names.resolved(ctx.database, search.filter()))
    uuids = {event.object_id for event in page.items if event.object_type == "instance"}
    names = audit_names.by_uuid(ctx.database, uuids)
    items = [event.model_copy(update={"instance_name": names.get(event.object_id)}) for event in page.items]
    return Page(items=items, next_cursor=page.next_cursor)
