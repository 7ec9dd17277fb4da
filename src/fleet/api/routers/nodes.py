"""`/nodes`. Admin only, except that a node may publish its own sample."""

from dataclasses import replace
from typing import Annotated, Any, Literal

from pydantic import Field, model_validator
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import AuthenticatorDep, CallerDep, ContextDep, RetryKeyDep
from fleet.api.dry_run import takes_dry_run
from fleet.api.expected_body import NOTHING_EXPECTED, ExpectedBody
from fleet.api.hardware_schemas import NodeHardware, ResourceSum, node_hardware
from fleet.api.instance_schemas import InstanceAnswer, instance_answer
from fleet.api.paging import Page, PagingQuery
from fleet.api.problems import errors
from fleet.api.routers.blocks import BlockAnswer
from fleet.api.routers.events import EventAnswer, EventQuery, ScheduledAnswer
from fleet.api.routers.tasks import START_RESPONSES, DeadlineSeconds, TaskAnswer, start_answer
from fleet.api.routing import make_router
from fleet.api.schemas import NO_STORE, NullIfEmpty, ResponseModel, Timestamp, source
from fleet.ledger.nodes import blocks, kept_devices, maintenance_nodes, node_registry
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records.events import Event
from fleet.ledger.records.history import repeated_events
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.capacity.resources import Amounts, Limits
from fleet.model.capacity.supply import Declarer, sums_of
from fleet.model.custom_resources import is_custom
from fleet.model.errors import Conflict
from fleet.model.fencing.blocks import Block
from fleet.model.fencing.node_return import ReturnState
from fleet.model.hardware.gpu_declaration import InventoryBody
from fleet.model.hardware.gpu_report import UUID_CHARACTERS_MAX, Unit
from fleet.model.hardware.hardware import GROUPS_MAX
from fleet.model.input_errors import invalid
from fleet.model.nodes import pressure
from fleet.model.nodes.figures import memory_shortfall_of
from fleet.model.nodes.host_description import HostDescription
from fleet.model.nodes.node import NodeState, Scheduling
from fleet.model.nodes.sample import hardware_problems
from fleet.model.request import Name
from fleet.model.tasks.maintenance import MaintenanceState
from fleet.model.tasks.task import PARALLEL, PARALLEL_MAX
from fleet.services.audit.adopt import adopt
from fleet.services.base.notices import notify
from fleet.services.fencing import vouching
from fleet.services.inventory import node_tokens, nodes
from fleet.services.inventory.nodes import NodeBody, NodeChange, SampleBody
from fleet.services.monitoring import hardware_map, pool_figures
from fleet.services.recovery import lost_node, removed_node
from fleet.services.tasks import drain, evacuate, evacuation_snapshots

router = make_router("nodes", "/nodes")


class CapacityAnswer(ResponseModel):
    """A node's ledger row. With a shared `storage`, used and pending disk are those of all its nodes."""

    limit: Limits = source("limits")
    used: Amounts
    pending_memory_mb: int
    pending_disk_gb: int
    expected_demand: float
    counted: bool
    storage: NullIfEmpty


class NodePool(ResponseModel):
    """A further storage pool of a node."""

    limit_gb: int = Field(description="0 while it is offline")
    used_gb: int = Field(description="the sizes of its disks; with a shared `storage`, those of all its nodes")
    storage: str | None = Field(description="null: it is local")
    offline: str | None = Field(description="the cause; null: it is online")
    total_gb: int | None = Field(description="as measured")
    free_gb: int | None = Field(description="as measured")


class UnitAnswer(ResponseModel):
    uuid: str
    memory_mb: int | None = source("reported.memory_mb")
    state: Literal["free", "bound", "in_use", "withheld", "missing", "cut"] = Field(
        description="`in_use`: by a process of the host; `withheld`: another card of its IOMMU group is taken; "
        "`missing`: no longer reported; `cut`: serves MIG instances only"
    )
    missing: bool
    bound_to: str | None
    kept_for: NullIfEmpty = Field(description="Only this namespace gets the card until its release; `?`: none does")
    details: dict[str, str] = source("reported.details")


class CardAnswer(UnitAnswer):
    model: str = source("reported.model")
    mig_capable: bool = source("reported.mig_capable")
    mig_mode: bool = source("reported.mig_mode")


class SliceAnswer(UnitAnswer):
    profile: str = source("reported.profile")
    kind: str = source("reported.kind")
    parent_gpu_uuid: str = source("reported.parent_gpu_uuid")


class WorkerAnswer(ResponseModel, extra="allow"):
    version: str = ""
    networks: list[str] = Field([], description="the first is the default for guests")
    user_networks: list[str] = Field([], description="those of its networks that allow no fixed IP addresses")
    closed_networks: list[str] = Field([], description="those that tenants can join only through a cluster network")
    machines: list[str] = Field([])
    cpu_models: list[str] = Field([])
    cpu_features: list[str] = Field([], description="what it offers to migrating guests; `tcg:` marks the emulator's")
    emulated: bool = Field(default=False, description="the node has no KVM, so its guests are many times slower")
    features: list[str] = Field([], description="what its host has that others may lack, such as `uefi` or `tpm`")

    @model_validator(mode="before")
    @classmethod
    def _spread_endpoint(cls, report: Any) -> Any:
        """The API shows the CPUs and the pools of the migration endpoint beside `landing`, and only if they are set."""
        if not isinstance(report, dict) or not report.get("landing"):
            return report
        endpoint = dict(report["landing"])
        cpus = {name: endpoint.pop(name) for name in ("shared_cpus", "unshared_cells") if name in endpoint}
        beside = {
            "landing_cpus": cpus if any(cpus.values()) else None,
            "landing_pools": endpoint.pop("pools", None),
            "landing_access": endpoint.pop("network_access", None),
        }
        return report | {"landing": endpoint} | {name: value for name, value in beside.items() if value}


class HostAnswer(ResponseModel):
    """A node's machine at its last sample. Null: unknown, as on simulated nodes."""

    address: str | None = Field(description="on the interface of its default route, if it has one")
    processor: str | None
    kernel: str | None
    uptime_seconds: int | None = Field(description="null while the node is missing")


class NodeAnswer(ResponseModel):
    """A node. `gpu_count` and `mig_profiles` are the declared numbers, or else the reported ones."""

    name: str
    state: NodeState
    scheduling: Scheduling
    labels: dict[str, str]
    region: str
    arch: str
    backend: str
    sleepy_pool: bool
    max_instances: int | None
    gpu_kind: str
    gpu_count: int
    gpu_count_used: int
    mig_profiles: dict[str, int]
    mig_profiles_used: dict[str, int]
    custom_resources: dict[str, int] = Field(description="the declared counts, and the number of devices of each name")
    custom_resources_used: dict[str, int] = Field(description="also of those that are held but no longer declared")
    custom_resources_in_file: list[str] = Field(description="the names that only the node's files can change")
    hardware_resources: dict[str, ResourceSum] = Field(
        description="dedicated threads, huge pages by size, and locked memory"
    )
    hardware: NodeHardware | None = Field(
        description="its cells, and who holds their parts; only `GET /nodes/{name}` fills it"
    )
    storage_pools: dict[str, NodePool] = Field(description="without `default`, which is the disk of `capacity`")
    block: BlockAnswer | None = Field(description="its place on Ceph's blocklist; only `GET` fills it")
    maintenance: MaintenanceState | None = Field(
        None, description="its state in the last maintenance; only `GET /nodes/{name}` fills it"
    )
    gpus: list[CardAnswer]
    mig_instances: list[SliceAnswer]
    host: HostAnswer
    worker: WorkerAnswer | None = Field(description="null until a worker reports; the embedded worker never does")
    release: str | None = source(
        "daemon_release",
        description="that of its daemons' latest call, or `0.5.0 or earlier`; null if they never called the API",
    )
    ranks_last_until: Timestamp | None = Field(description="set after a create failed on this node")
    return_state: ReturnState | None = Field(description="set while AUTO_RETURN brings the fenced node back")
    pressed_for: list[str] = Field(description="`cpu` or `memory` while the node is under pressure")
    registered_at: Timestamp
    sample_at: Timestamp | None
    sample_age_seconds: float | None
    metrics: dict[str, Any] = Field(description="the latest sample")
    failed_collectors: dict[str, str] = source("failed")
    capacity: CapacityAnswer | None = source("row", description="null until the ledger has sized the node")
    memory_shortfall_mb: int | None = Field(
        description="by how much the committed memory exceeds physical memory, swap and KSM's savings; null: unknown"
    )


class NodeTokenAnswer(ResponseModel):
    node: str
    created_at: Timestamp
    expires_at: Timestamp | None = Field(description="the expiry of the caller's key; null: never")
    token: str


class AdoptBody(StrictModel):
    domain: str = Field(min_length=1, max_length=255, description="The domain's name or uuid on the node")
    name: Name | None = Field(None, description="The instance's name; default: the domain's")
    namespace: Name | None = Field(None, description="The instance's namespace; default: `system`")


class DrainBody(StrictModel):
    destinations: list[Name] | None = Field(None, max_length=1000, description="Use only these nodes; default: any")
    any: bool = Field(default=False, description="Use other nodes when the destinations have no room")
    parallel: int = Field(PARALLEL, ge=1, le=PARALLEL_MAX, description="Concurrent migrations; libvirt runs up to 4")
    ignore_pins: bool = Field(default=False, description="Move pinned instances too; each pin then names the new node")
    deadline_seconds: DeadlineSeconds = None
    dry_run: bool = False


class EvacuateBody(StrictModel):
    fenced: bool = Field(
        default=False,
        description="Confirms that the node is off; refused while its fence device reads on. A dry run may omit it",
    )
    rebuild: bool = Field(default=False, description="Recreate instances with local disks, without their data")
    restore: bool = Field(
        default=False, description="Give those the newest snapshot in their disk's history; this comes before `rebuild`"
    )
    roll_back: bool = Field(
        default=False,
        description="A snapshot also replaces those disks of its instance that have survived",
    )
    snapshots: dict[Name, Name] = Field(
        default={},
        max_length=evacuation_snapshots.CHOICES_MAX,
        description="The snapshot for each of these instances, even without `restore`; both by name or uuid",
    )
    deadline_seconds: DeadlineSeconds = None
    dry_run: bool = False


DEFAULT_DRAIN = DrainBody()


def node_answer(node: NodeView, hardware: NodeHardware | None = None, block: Block | None = None) -> NodeAnswer:
    pools = node.gpus.counts()
    cards = pools.pop("")
    custom = [supply for supply in node.supplies if is_custom(supply.name) and supply.is_present]
    sums = {name: ResourceSum(total=total, used=used) for name, (total, used) in sums_of(node.supplies).items()}
    in_file = {supply.name for supply in custom if supply.declared_by in {Declarer.NODE, Declarer.HARDWARE}}
    host = HostDescription.of(node.metrics)
    return NodeAnswer.of(
        node,
        host=replace(host, uptime_seconds=None) if node.state is NodeState.MISSING else host,
        gpu_count=cards.total,
        gpu_count_used=cards.used,
        mig_profiles={profile: pool.total for profile, pool in pools.items()},
        mig_profiles_used={profile: pool.used for profile, pool in pools.items()},
        custom_resources={supply.name: sums[supply.name].total for supply in custom if supply.declared_by},
        custom_resources_used={supply.name: sums[supply.name].used for supply in custom},
        custom_resources_in_file=sorted(in_file),
        hardware_resources={name: amounts for name, amounts in sums.items() if hardware_map.is_summed(name)},
        hardware=hardware,
        block=block and BlockAnswer.of(block),
        pressed_for=() if node.state is NodeState.MISSING else pressure.causes_of(node.metrics),
        storage_pools=pool_figures.of_node(node.supplies, node.metrics),
        gpus=node.gpus.of(Unit.CARD),
        mig_instances=node.gpus.of(Unit.SLICE),
        memory_shortfall_mb=None if node.row is None else memory_shortfall_of(node.metrics, node.row.used.memory_mb),
    )


@router.get("", operation_id="node_list")
@needs(Permission.READ_CLUSTER)
def list_nodes(ctx: ContextDep, paging: PagingQuery) -> Page[NodeAnswer]:
    """List nodes by name."""
    found = node_registry.listing(ctx.database, paging.limit + 1, paging.last_name())
    blocked = {block.name: block for block in blocks.current(ctx.database)}
    return paging.page(found, lambda node: node_answer(node, block=blocked.get(node.name)), lambda node: node.name)


@router.post(
    "",
    operation_id="node_register",
    status_code=201,
    responses={200: {"model": NodeAnswer, "description": "Updated"}, **errors(409, 422)},
)
@needs(Permission.MANAGE_CLUSTER)
def register_node(
    ctx: ContextDep, caller: CallerDep, body: NodeBody, retry_key: RetryKeyDep, response: Response
) -> NodeAnswer:
    """Register a node, or set the given fields of a registered one. It accepts instances after its first sample."""
    node, is_new = nodes.register(ctx.database, body, retry_key, caller)
    if is_new:  # its worker may have outlived a removal of the node, or the loss of the ledger
        notify(ctx, node.node_id)
    response.status_code = 201 if is_new else 200
    response.headers["Location"] = f"/nodes/{node.name}"
    return node_answer(node)


@router.get("/{name}", operation_id="node_show", responses=errors(404))
@needs(Permission.READ_CLUSTER)
def show_node(ctx: ContextDep, name: Name) -> NodeAnswer:
    """Show a node."""
    node = nodes.get(ctx.database, name)
    parts = hardware_map.of_node(ctx.database, node)
    problems = hardware_problems(node.metrics)
    block = next((block for block in blocks.current(ctx.database) if block.name == name), None)
    answer = node_answer(node, node_hardware(parts, problems) if parts or problems else None, block)
    member = maintenance_nodes.get(ctx.database, name)
    answer.maintenance = member.state if member else None
    return answer


@router.put("/{name}", operation_id="node_update", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def update_node(ctx: ContextDep, caller: CallerDep, name: Name, body: NodeChange) -> NodeAnswer:
    """Set the given fields. A new `max_instances` applies from the node's next sample."""
    return node_answer(nodes.update(ctx.database, name, body, caller))


@router.delete(
    "/{name}", operation_id="node_remove", status_code=204, response_class=Response, responses=errors(404, 409)
)
@needs(Permission.MANAGE_CLUSTER)
def remove_node(ctx: ContextDep, auth: AuthenticatorDep, caller: CallerDep, name: Name, *, lost: bool = False) -> None:
    """Remove a node that has no instances.

    `lost` confirms that the node is dead and its guests are off: its operations end and its instances become `lost`.
    An evacuation of the removed node can still bring them back. `lost` is refused while the node responds, or
    its fence device reads on.
    """
    if lost:
        evacuate.require_silent(ctx, nodes.get(ctx.database, name))
        vouching.require_not_on(ctx, name, caller.by)
        lost_node.give_up(ctx, name, caller)
    else:
        removed_node.remove(ctx, name, caller)
    auth.after_revocation()


@router.post("/{name}/adopt", operation_id="node_adopt", status_code=201, responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
def adopt_domain(ctx: ContextDep, caller: CallerDep, name: Name, body: AdoptBody, response: Response) -> InstanceAnswer:
    """Turn an existing guest of the node into an instance without interrupting it."""
    instance = adopt(ctx, name, body.domain, name=body.name, namespace=body.namespace, by=caller.by)
    response.headers["Location"] = f"/instances/{instance.uuid}"
    return instance_answer(instance)


@router.get("/{name}/events", operation_id="node_events", responses=errors(404))
@needs(Permission.READ_CLUSTER)
def node_events(
    ctx: ContextDep, name: Name, search: EventQuery, *, scheduling: bool = False
) -> Page[EventAnswer] | Page[ScheduledAnswer]:
    """List a node's events, also after its removal. With `scheduling`, list how decisions ranked or dropped it."""
    if node_registry.get(ctx.database, name, deleted=True) is None:
        raise nodes.no_such(ctx.database, name)
    if scheduling:
        return search.node_scheduling(ctx, name)
    return search.stored(ctx, EventAnswer, object_type="node", object_id=name)


@router.put("/{name}/gpus", operation_id="node_declare_gpus", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
def declare_gpus(ctx: ContextDep, caller: CallerDep, name: Name, body: InventoryBody) -> NodeAnswer:
    """Replace a node's list of GPUs and MIG instances. Instances keep the units that they hold."""
    return node_answer(nodes.declare_gpus(ctx.database, name, body, caller))


@router.put("/{name}/metrics", operation_id="node_publish_sample", responses=errors(404, 409))
@needs(Permission.MANAGE_NODE_WORK)
def publish_sample(ctx: ContextDep, caller: CallerDep, name: Name, body: SampleBody) -> NodeAnswer:
    """Publish a sample as `sf-resources` does, which updates limits, load and state. For the admin or that node."""
    try:
        ctx.configuration.forget()  # a cached ratio would undo the limits that `set-config` has just published
        node = nodes.publish(ctx.database, name, body, ctx.configuration())
    except Conflict as error:
        if not caller.node:
            raise
        # The original error names another node and its instances.
        raise Conflict("another node has GPUs that this sample names", gpus=error.extra.get("gpus", [])) from None
    if not caller.node:  # a program may stand in for a node, and publish each minute
        repeated_events.record(ctx.database, [Event("node", name, "node sample published", {}, by=caller.by)])
    return node_answer(node)


@router.post("/{name}/token", operation_id="node_token_create", status_code=201, responses=errors(404, 422))
@needs(Permission.MANAGE_CLUSTER)
def make_token(
    ctx: ContextDep, auth: AuthenticatorDep, caller: CallerDep, name: Name, retry_key: RetryKeyDep, response: Response
) -> NodeTokenAnswer:
    """Create the node's token and revoke its previous one. Only this response contains the token."""
    view, token = node_tokens.create(ctx.database, caller, name, retry_key, secret=auth.secret)
    auth.after_revocation()
    response.headers.update(NO_STORE)
    return NodeTokenAnswer.of(view, token=token)


@router.delete(
    "/{name}/token", operation_id="node_token_revoke", status_code=204, response_class=Response, responses=errors(404)
)
@needs(Permission.MANAGE_CLUSTER)
def revoke_token(ctx: ContextDep, auth: AuthenticatorDep, caller: CallerDep, name: Name) -> None:
    """Revoke the node's token."""
    node_tokens.revoke(ctx.database, caller, name)
    auth.after_revocation()


class ReleaseBody(StrictModel):
    addresses: list[Annotated[str, Field(max_length=UUID_CHARACTERS_MAX)]] = Field(
        min_length=1, max_length=GROUPS_MAX, description="Such as `0000:3b:00.0`, or the uuid of a GPU"
    )


@router.post(
    "/{name}/devices/release",
    operation_id="node_release_devices",
    status_code=204,
    response_class=Response,
    responses=errors(404, 409),
)
@needs(Permission.MANAGE_CLUSTER)
def release_devices(ctx: ContextDep, caller: CallerDep, name: Name, body: ReleaseBody) -> None:
    """Let any namespace get these free PCI devices or GPUs, with the rest of their IOMMU groups. fleet erases none."""
    node = nodes.get(ctx.database, name)
    kept_devices.release(ctx.database, node.node_id, name, body.addresses, by=caller.by)


@router.post("/{name}/cordon", operation_id="node_cordon", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def cordon_node(ctx: ContextDep, caller: CallerDep, name: Name, body: ExpectedBody = NOTHING_EXPECTED) -> NodeAnswer:
    """Stop placing instances on the node. Its instances stay, so this cancels a drain."""
    return node_answer(drain.set_scheduling(ctx, name, Scheduling.CORDONED, caller, expected=body.expected))


@router.post("/{name}/uncordon", operation_id="node_uncordon", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def uncordon_node(ctx: ContextDep, caller: CallerDep, name: Name, body: ExpectedBody = NOTHING_EXPECTED) -> NodeAnswer:
    """Place instances on the node again. This cancels a drain."""
    return node_answer(drain.set_scheduling(ctx, name, Scheduling.ENABLED, caller, expected=body.expected))


@router.post("/{name}/drain", operation_id="node_drain", status_code=202, responses=START_RESPONSES)
@needs(Permission.MANAGE_CLUSTER, has_preview=True)
def drain_node(
    ctx: ContextDep, caller: CallerDep, name: Name, response: Response, body: DrainBody = DEFAULT_DRAIN
) -> TaskAnswer:
    """Migrate all instances off the node, then leave it cordoned. A preview has `go`: whether all can move now."""
    task = drain.preview(
        ctx,
        name,
        destinations=body.destinations,
        allow_any=body.any,
        parallel=body.parallel,
        ignore_pins=body.ignore_pins,
    )
    return start_answer(task if body.dry_run else drain.start(ctx, task, body.deadline_seconds, by=caller.by), response)


@router.post("/{name}/undrain", operation_id="node_undrain", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def undrain_node(ctx: ContextDep, caller: CallerDep, name: Name, body: ExpectedBody = NOTHING_EXPECTED) -> NodeAnswer:
    """Cancel the node's drain, if one is running, and place instances on the node again."""
    return node_answer(drain.set_scheduling(ctx, name, Scheduling.ENABLED, caller, expected=body.expected))


@router.post("/{name}/evacuate", operation_id="node_evacuate", status_code=202, responses=START_RESPONSES)
@needs(Permission.MANAGE_CLUSTER, has_preview=True)
def evacuate_node(ctx: ContextDep, caller: CallerDep, name: Name, body: EvacuateBody, response: Response) -> TaskAnswer:
    """Restart the instances of a fenced node elsewhere. Each move has its `action` and says what is `data_lost`."""
    if not (body.fenced or body.dry_run):
        raise invalid("fenced", "must be true; power the node off first, or its guests could run twice")
    if body.roll_back and not (body.restore or body.snapshots):
        raise invalid("roll_back", "needs `restore` or `snapshots`")
    task = evacuate.preview(
        ctx, name, rebuild=body.rebuild, restore=body.restore, roll_back=body.roll_back, snapshots=body.snapshots
    )
    if body.dry_run:
        return start_answer(task, response)
    vouching.require_not_on(ctx, name, caller.by)
    return start_answer(evacuate.start(ctx, task, caller, body.deadline_seconds), response)
