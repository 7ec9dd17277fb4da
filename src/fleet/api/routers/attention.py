"""`/attention`."""

from typing import Literal

from fastapi import Request
from pydantic import Field

from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.read_only import reads_only
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, ShownState, Timestamp
from fleet.ledger.records.control_plane import leases, reconcilers
from fleet.model.condition import ObjectType, Severity
from fleet.model.lifecycle import OperationKind
from fleet.services.conditions import listing, of_servers
from fleet.services.monitoring import attention, exceeded_limits, expiring

router = make_router("instances", "/attention")


class ConditionAnswer(ResponseModel):
    id: str = Field(description="Stable while the condition lasts, and the same when it returns")
    kind: str = Field(description="The start of the id, such as `node_missing`; later releases add kinds")
    severity: Severity
    object_type: ObjectType
    object: str = Field(description="Its name, or the uuid of an instance; may be empty")
    started_at: Timestamp | None = Field(description="null in its first seconds, and for some conditions of a tenant")
    sentence: str = Field(description="For people")
    next_step: str = Field(description="For people, with commands in backticks")
    is_planned: bool = Field(description="A maintenance causes it on purpose, so no message names it")
    muted_until: Timestamp | None


class BrokenNodeAnswer(ResponseModel):
    name: str
    state: Literal["missing", "error"]
    sample_at: Timestamp | None
    instances: int = Field(description="those that hold capacity on it")


class BrokenNetworkAnswer(ResponseModel):
    name: str = Field(description="of the node")
    problem: str


class NodeInQuestionAnswer(ResponseModel):
    name: str
    cause: Literal["no_answer", "second_copy"] = Field(
        description="It has not said which guests it has, or it has a guest that the ledger has on another node"
    )


class UndeletablePoolAnswer(ResponseModel):
    name: str = Field(description="of the pool")
    first_node: str
    nodes: int = Field(description="The number of nodes that report it; those of a shared pool see the same leftovers")


class PressedNodeAnswer(ResponseModel):
    name: str
    causes: list[str] = Field(description="`cpu` or `memory`")


class StrandedInstanceAnswer(ResponseModel):
    uuid: str
    name: str


class HaltedGuestAnswer(ResponseModel):
    uuid: str
    name: str
    namespace: str
    cause: Literal["panicked", "paused", "failed", "pool_offline", "pool_full"] = Field(
        description="`failed`: stopped with an error, as by a crash"
    )
    detail: str | None = Field(description="The reason for the pause, the start of the error, or the pool")


class MaintenanceTroubleAnswer(ResponseModel):
    cause: Literal["stalled", "no_node_finished"]
    since: Timestamp = Field(description="Its last progress, or its end")
    why: str


class FailureAnswer(ResponseModel):
    uuid: str
    kind: OperationKind
    instance_uuid: str
    instance_name: str | None = Field(description="null once its record is removed")
    namespace: str
    error: str | None
    finished_at: Timestamp | None
    instead_of_retry: str | None = Field(description="What to do, for people; null if the admin can retry it")


class LateInstanceAnswer(ResponseModel):
    uuid: str
    name: str
    namespace: str
    due_at: Timestamp


class ExpiryAnswer(ResponseModel):
    kind: expiring.Kind = Field(description="`api_certificate`: the one that the answering API has loaded")
    host: str | None = Field(description="null for an authority")
    expires_at: Timestamp
    command: str = Field(description="Renews it, if the playbooks manage it")


class ExceededLimitAnswer(ResponseModel):
    namespace: str
    kind: exceeded_limits.Kind
    resource: str = Field(description="Such as `cpus`, `memory_mb` or `gpus`")
    used: int
    limit: int


class ClaimantAnswer(ResponseModel):
    uuid: str
    name: str
    namespace: str
    state: ShownState


class DuplicateAddressAnswer(ResponseModel):
    network: str = Field(description="The node network; empty for a MAC address")
    address: str
    instances: list[ClaimantAnswer]
    remedy: str = Field(description="For people")


class DuplicateAddresses(ResponseModel):
    items: list[DuplicateAddressAnswer]
    total: int


class ExceededLimits(ResponseModel):
    items: list[ExceededLimitAnswer]
    total: int


class Expiries(ResponseModel):
    items: list[ExpiryAnswer]
    total: int


class BrokenNodes(ResponseModel):
    items: list[BrokenNodeAnswer]
    total: int


class BrokenNetworks(ResponseModel):
    items: list[BrokenNetworkAnswer]
    total: int


class NodesInQuestion(ResponseModel):
    items: list[NodeInQuestionAnswer]
    total: int


class UndeletablePools(ResponseModel):
    items: list[UndeletablePoolAnswer]
    total: int


class PressedNodes(ResponseModel):
    items: list[PressedNodeAnswer]
    total: int


class StrandedInstances(ResponseModel):
    items: list[StrandedInstanceAnswer]
    total: int


class HaltedGuests(ResponseModel):
    items: list[HaltedGuestAnswer]
    total: int


class Failures(ResponseModel):
    items: list[FailureAnswer]
    total: int


class LateInstances(ResponseModel):
    items: list[LateInstanceAnswer]
    total: int


class AttentionAnswer(ResponseModel):
    conditions: list[ConditionAnswer] = Field(description="All troubles, the most urgent first")
    broken_nodes: BrokenNodes = Field(description="Missing outside a maintenance, or in error; empty for a tenant")
    broken_networks: BrokenNetworks = Field(
        description="Nodes on which a bridge lacks its uplink, filters or NAT are lost, or a restricted bridge has a "
        "second name; empty for a tenant"
    )
    nodes_in_question: NodesInQuestion = Field(
        description="After a restore of the ledger, they keep guests from booting; empty for a tenant"
    )
    undeletable_leftovers: UndeletablePools = Field(
        description="The pools with leftovers of the origin `undeletable`; empty for a tenant"
    )
    pressed_nodes: PressedNodes = Field(description="Empty for a tenant")
    instances_on_missing_nodes: StrandedInstances = Field(description="Empty for the admin, who sees the nodes")
    halted_guests: HaltedGuests = Field(description="As the reconciler has last found them")
    maintenance: MaintenanceTroubleAnswer | None = Field(description="null if all is well, and for a tenant")
    failed_operations: Failures = Field(
        description="Those of the last day, and older ones whose instance is still in error or being deleted. "
        "One is left out once it is retried or requested again, or its instance is deleted."
    )
    exceeded_limits: ExceededLimits = Field(
        description="Use above a quota or a claim; for the admin, as the reconciler has last found it"
    )
    duplicate_addresses: DuplicateAddresses = Field(description="Each is on several instances; empty for a tenant")
    broken_rules: int | None = Field(description="As the reconciler has last counted them; null: unknown")
    overdue_snapshots: LateInstances
    seconds_without_backup: float | None = Field(description="null unless a backup is overdue, and for a tenant")
    expiring: Expiries = Field(description="Certificates and node tokens with under 30 days left; empty for a tenant")
    is_reconciler_silent: bool = Field(description="No reconciler has worked in the last two minutes")
    unknown: list[attention.Unknown] = Field(description="The subjects of which there may be more than is shown")


@router.get("", operation_id="attention_show")
@reads_only
def show_attention(request: Request, ctx: ContextDep, caller: CallerDep) -> AttentionAnswer:
    """Show what needs attention: all conditions, and the first three cases of each subject. A tenant sees its own."""
    served = expiring.of_api(ctx.settings.node_name, request.app.state.certificate_expiry())
    troubles = attention.read(ctx.database, caller.scope, served)
    is_admin = caller.scope is None
    # A stall ends the reconciler's lease. Only then is it worth waiting for the answer of each server.
    may_be_stalled = is_admin and leases.holder_of(ctx.database, reconcilers.LEASE_NAME) is None
    stalls = of_servers.find_stalls(ctx.database) if may_be_stalled else []
    conditions = listing.current(ctx.database, troubles, is_admin=is_admin, unstored=stalls)
    return AttentionAnswer.of(attention.shortened(troubles), conditions=conditions)
