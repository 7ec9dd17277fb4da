"""Creating an instance: place it; charge, instance, decision and operation are one plan.

After the commit the node's worker is woken. Whoever dies in between leaves an operation that the sweeper wakes. A fork
is made by the same steps: only what is asked, and of whom, differs
(`services/scheduling/fork.py`). An external instance has no
operation: its caller makes the machine.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from typing import Any, Final

from fleet.ledger.plan import Outdated, Plan
from fleet.ledger.records import images
from fleet.ledger.records.events import Event
from fleet.ledger.records.idempotency import Keyed
from fleet.ledger.records.instances import NewInstance
from fleet.ledger.records.operations import NewOperation
from fleet.model.affinity import DEPRECATED_EVENT
from fleet.model.errors import NotFound
from fleet.model.image import Image
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.node import WITHOUT_DRIVER
from fleet.model.request import ImageNeeds, InstanceRequest, PlacementRequest
from fleet.queue.jobs import WakeUp
from fleet.services.context import Context
from fleet.services.explaining import placed_event
from fleet.services.scheduling.idempotency import RetryKey, once
from fleet.services.scheduling.place import Candidate, Placed, Placing, Planner, Refusal, place

EXTERNAL_SETTLES_SECONDS: Final = 300
"""An external machine is made after the answer: until so much later no sample counts as showing it."""
NOT_MADE: Final = "fleet will not create the machine: its node has no worker"


@dataclass(frozen=True, slots=True)
class Created:
    """An admitted instance: its charge is committed, its node's worker will make it.

    `operation_id` empty: it is external, and its caller will.
    """

    uuid: str
    node: str
    decision_id: str
    operation_id: str
    state: str = InstanceState.CREATING


def create_instance(
    ctx: Context, namespace: str, request: InstanceRequest, retry_key: RetryKey | None = None
) -> Created | Refusal:
    """Place `request` for `namespace`. A retry with the same key gets the first answer.

    Raises:
        InvalidRequest, IdempotencyMismatch, RequestInProgress, DatabaseUnavailable.
    """

    def make(keyed: Keyed | None) -> Created | Refusal:
        new = Creation.of(ctx, namespace, request, image_of(ctx, request.image), keyed)
        return place_new(ctx, new, new.plan)

    return once(ctx.database, retry_key, make, replayed)


def replayed(answer: Mapping[str, Any]) -> Created | Refusal:
    """Return the first answer to a retry of it."""
    return Created(**answer)


def question(namespace: str, request: InstanceRequest, image: Image | None, **further: Any) -> PlacementRequest:
    """Return what placement is asked for a new instance; `image` None: its image is not a registered one.

    Keys and user data are left out: no stage reads them, and every question is stored with its decision.
    """
    return PlacementRequest.of(request, namespace, image_needs=image_needs(image), ssh_keys=[], user_data="", **further)


def image_of(ctx: Context, name: str) -> Image | None:
    """Return the registered image of this name, if there is one."""
    return images.get(ctx.database, name) if name else None


def image_needs(image: Image | None) -> ImageNeeds | None:
    """Return what placement has to know of an image."""
    if image is None:
        return None
    size_bytes = image.file.size_bytes + (0 if image.initrd is None else image.initrd.size_bytes)
    return ImageNeeds(arch=image.arch, min_disk_gb=image.min_disk_gb, size_mb=-(-size_bytes // 2**20))


@dataclass(frozen=True, slots=True, kw_only=True)
class Creation:
    """A new instance, and what is asked for it: all that its plan needs but the node."""

    instance: NewInstance
    asked: PlacementRequest
    operation_id: str
    keyed: Keyed | None

    @classmethod
    def of(
        cls,
        ctx: Context,
        namespace: str,
        request: InstanceRequest,
        image: Image | None,
        keyed: Keyed | None,
        **further: Any,
    ) -> Creation:
        """Return it with ids of its own; `further` fields are asked of placement beside the request's."""
        # Nodes never read the image of an external instance, so it may be removed.
        image_id = None if image is None or request.external else image.id
        instance = NewInstance(ctx.new_uuid(), namespace, request, image_id)
        return cls(
            instance=instance,
            asked=question(namespace, request, image, **further),
            operation_id="" if request.external else ctx.new_uuid(),
            keyed=keyed,
        )

    def plan(self, on: Candidate, **told: Any) -> Plan:
        """Return what is written when a node admits it; `told` is added to the event of its placement."""
        instance, request = self.instance, self.instance.request
        work = {"external": True} if request.external else {"operation": self.operation_id}
        events = placed_event.of(instance.uuid, on, request, placement_attempts=1, **work, **told)
        spec = request.affinity_spec
        if spec is not None and spec.deprecated:
            events = (Event("instance", instance.uuid, DEPRECATED_EVENT, spec.deprecation(), "warning"), *events)
        if on.backend in WITHOUT_DRIVER and not request.external:
            told_of = {"node": on.node, "backend": on.backend}
            events = (*events, Event("instance", instance.uuid, NOT_MADE, told_of, "warning"))
        charge, create = on.charge, None
        if request.external:
            charge = replace(charge, settled=True, settles_in_seconds=EXTERNAL_SETTLES_SECONDS)
        else:
            create = NewOperation(
                self.operation_id, OperationKind.CREATE, instance.uuid, instance.namespace, on.node_id
            )
        return Plan(
            charge=charge,
            guards=on.guards,
            key=None if self.keyed is None else (self.keyed, asdict(self.answer(on.node, on.decision.id))),
            instance=instance,
            operation=create,
            decision=on.decision,
            events=events,
            fault="api_after_node_guard_before_commit",
        )

    def answer(self, node: str, decision_id: str) -> Created:
        """Return the caller's answer, also for a repeated request."""
        state = InstanceState.RUNNING if self.instance.request.external else InstanceState.CREATING
        return Created(self.instance.uuid, node, decision_id, self.operation_id, state)


def place_new(ctx: Context, new: Creation, plan: Planner, *, only_here: bool = False) -> Created | Refusal:
    """Place a new instance; `plan` and `only_here` as in `Placing`.

    Raises:
        NotFound: the namespace was deleted meanwhile.
    """
    ctx.fault("api_before_decide")
    uuid, namespace = new.instance.uuid, new.instance.namespace
    placed = place(
        ctx, Placing(request=new.asked, instance_uuid=uuid, namespace=namespace, plan=plan, only_here=only_here)
    )
    return finish(ctx, new, placed)


def finish(ctx: Context, new: Creation, placed: Placed | Refusal | Outdated) -> Created | Refusal:
    """Wake the worker of a placed instance, and return the caller's answer.

    Raises:
        NotFound: the namespace was deleted meanwhile.
    """
    if isinstance(placed, Outdated):
        # It was deleted after the caller was let in.
        raise NotFound("no such namespace")
    if isinstance(placed, Refusal):
        placed_event.tell_refused(new.instance.uuid, new.instance.namespace, placed)
        return replace(placed, extra={**placed.extra, "instance_uuid": new.instance.uuid})
    ctx.fault("api_after_commit_before_wake")
    if new.operation_id:
        ctx.wake(WakeUp(new.operation_id, placed.node_id))
    return new.answer(placed.node, placed.decision_id)
