"""Creating an instance. One plan writes its charge, row, decision and operation; then the node's worker is woken.

If the process dies before the wake-up, the sweeper wakes the operation.
"""

from dataclasses import asdict, dataclass, replace
from typing import Any, Final

from fleet.ledger.plan import Outdated, Plan
from fleet.ledger.records import images, waiting
from fleet.ledger.records.events import Event
from fleet.ledger.records.idempotency import Keyed
from fleet.ledger.records.instances import InstanceChange, NewInstance
from fleet.ledger.records.operations import NewOperation
from fleet.model.affinity import DEPRECATED_EVENT
from fleet.model.errors import NotFound
from fleet.model.image import Image
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.node import WITHOUT_DRIVER
from fleet.model.request import ImageNeeds, InstanceRequest, PlacementRequest
from fleet.model.task import Task
from fleet.queue.jobs import WakeUp
from fleet.services.context import Context
from fleet.services.explaining import placed_event
from fleet.services.explaining.redaction import hide_in_summary
from fleet.services.scheduling.auto_spawn import request_node
from fleet.services.scheduling.idempotency import RetryKey, once
from fleet.services.scheduling.place import Candidate, Placed, Placer, Planner, Refusal

EXTERNAL_SETTLES_SECONDS: Final = 300  # the caller's time to create the machine; earlier samples do not include it
NOT_MADE: Final = "fleet will not create the machine: its node has no worker"
AWAITS_WORKER: Final = "the create waits for the node's worker, which has never reported"


@dataclass(frozen=True, slots=True)
class Created:
    uuid: str
    node: str  # empty for a pending instance
    decision_id: str
    operation_id: str  # empty for a pending instance, and for an external one, whose caller creates the machine
    state: str = InstanceState.CREATING


def create_instance(
    ctx: Context, namespace: str, request: InstanceRequest, retry_key: RetryKey | None = None
) -> Created | Refusal:
    """Place a new instance, or let it wait for capacity. A retry with the same key gets the first response."""

    def make(keyed: Keyed | None) -> Created | Refusal:
        creation = Creation(ctx, namespace, request, image_of(ctx, request.image), keyed)
        result = creation.place()
        return creation.wait(result) if isinstance(result, Refusal) else result

    return once(ctx.database, retry_key, make, lambda first: Created(**first))


def placement_request(
    namespace: str, request: InstanceRequest, image: Image | None, **further: Any
) -> PlacementRequest:
    """Return the placement request. It is stored with the decision, so keys and user data are left out."""
    return PlacementRequest.of(request, namespace, image_needs=image_needs(image), ssh_keys=[], user_data="", **further)


def image_of(ctx: Context, name: str) -> Image | None:
    return images.get(ctx.database, name) if name else None


def image_needs(image: Image | None) -> ImageNeeds | None:
    if image is None:
        return None
    size_bytes = image.file.size_bytes + (0 if image.initrd is None else image.initrd.size_bytes)
    return ImageNeeds(arch=image.arch, min_disk_gb=image.min_disk_gb, size_mb=-(-size_bytes // 2**20))


class Creation:
    """A new instance that has ids but no node yet.

    `pending` is its uuid if it already waits for capacity. `further` adds fields to its placement request.
    """

    def __init__(
        self,
        ctx: Context,
        namespace: str,
        request: InstanceRequest,
        image: Image | None,
        keyed: Keyed | None,
        *,
        pending: str = "",
        **further: Any,
    ) -> None:
        self._ctx, self._keyed, self.uuid = ctx, keyed, pending or ctx.new_uuid()
        # Nodes never read the image of an external instance, so it may be removed.
        image_id = None if image is None or request.external else image.id
        self._instance = NewInstance(self.uuid, namespace, request, image_id)
        self._operation_id = "" if request.external else ctx.new_uuid()
        placement = placement_request(namespace, request, image, **further)
        self.placer = Placer(ctx, placement, self.uuid, keeps_refusal=not pending)

    def plan(self, on: Candidate, **payload: Any) -> Plan:
        """Return the plan for one candidate. `payload` is added to the placement event."""
        request, namespace = self._instance.request, self._instance.namespace
        work = {"external": True} if request.external else {"operation": self._operation_id}
        events = placed_event.of(self.uuid, on, request, placement_attempts=1, **work, **payload)
        if (spec := request.affinity_spec) is not None and spec.deprecated:
            events = (Event("instance", self.uuid, DEPRECATED_EVENT, spec.deprecation(), "warning"), *events)
        charge, operation, backend = on.charge, None, on.attributes.backend
        if request.external:
            charge = replace(charge, settled=True, settles_in_seconds=EXTERNAL_SETTLES_SECONDS)
        else:
            operation = NewOperation(self._operation_id, OperationKind.CREATE, self.uuid, namespace, on.node_id)
            if backend in WITHOUT_DRIVER or on.attributes.awaits_worker():
                message = NOT_MADE if backend in WITHOUT_DRIVER else AWAITS_WORKER
                events += (Event("instance", self.uuid, message, {"node": on.node, "backend": backend}, "warning"),)
        return Plan(
            charge=charge,
            guards=on.guards,
            key=None if self._keyed is None else (self._keyed, asdict(self._response(on.node, on.decision.id))),
            instance=self._instance,
            operation=operation,
            decision=on.decision,
            events=events,
            fault="api_after_node_guard_before_commit",
        )

    def place(self, make_plan: Planner | None = None) -> Created | Refusal:
        self._ctx.fault("api_before_decide")
        placed = self.placer.place(make_plan or self.plan)
        if isinstance(placed, Outdated):
            raise NotFound("no such namespace")  # it was deleted after authentication
        if isinstance(placed, Refusal):
            placed_event.log_refused(self.uuid, self._instance.namespace, placed)
            if placed.code == "out_of_capacity" and not self._instance.request.make_room:
                request_node(self._ctx, self.placer.request, self.placer.view.snapshot.frame)
            return replace(placed, extra={**placed.extra, "instance_uuid": self.uuid})
        return self.finish(placed)

    def wait(self, refusal: Refusal, task: Task | None = None) -> Created | Refusal:
        """Store the instance as pending if it asks to wait, or if a task makes room. `wait_queue` retries it."""
        can_help = refusal.transient and refusal.code in {"out_of_capacity", "placement_busy"}
        if not (task or (can_help and self._instance.request.wait_for_capacity_seconds)):
            return refusal
        response = Created(self.uuid, "", refusal.decision_id or "", "", InstanceState.PENDING)
        waiting.enqueue(
            self._ctx.database,
            self._instance,
            reason=hide_in_summary(refusal.detail, refusal.code),
            decision_id=refusal.decision_id,
            limit=self._ctx.configuration().pending_instances_max,
            key=(self._keyed and replace(self._keyed, status=202), asdict(response)),
            task=task,
        )
        self._ctx.fault("api_after_wait_commit")
        return response

    def retry(self) -> Refusal | None:
        """Place a pending instance. None: it no longer waits."""

        def plan(on: Candidate) -> Plan:
            placed = InstanceChange(
                uuid=self.uuid,
                states={InstanceState.PENDING},
                to_state=InstanceState.CREATING if self._operation_id else InstanceState.RUNNING,
                node_id=on.node_id,
                decision_id=on.decision.id,
            )
            new = self.plan(on, waited=True)
            return replace(new, instance=None, changes=(placed,), fault="reconciler_before_pending_commit")

        result = self.placer.place(plan)
        if isinstance(result, Placed) and self._operation_id:
            self._ctx.fault("reconciler_after_pending_commit_before_wake")
            self._ctx.wake(WakeUp(self._operation_id, result.node_id))
        return result if isinstance(result, Refusal) else None

    def finish(self, placed: Placed) -> Created:
        self._ctx.fault("api_after_commit_before_wake")
        if self._operation_id:
            self._ctx.wake(WakeUp(self._operation_id, placed.node_id))
        return self._response(placed.node, placed.decision_id)

    def _response(self, node: str, decision_id: str) -> Created:
        state = InstanceState.CREATING if self._operation_id else InstanceState.RUNNING
        return Created(self.uuid, node, decision_id, self._operation_id, state)
