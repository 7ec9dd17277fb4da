"""An instance that is placed again: what it holds, what it asks, and how the answer of the walk is told.

What it asks is what it was made with, rules and labels among it, in the size that its charge holds: an overhead that
the cluster changed since then is not charged to it. The node that it was pinned to binds it only while it is there:
whoever moved it away did so past the pin, and a move never chooses where it comes from.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Any

from fleet.ledger.capacity import charges
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Growth, Outdated, Plan, ReserveCharge, ResizeCharge
from fleet.ledger.records import decisions, images, instances
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.model.admission import Charge
from fleet.model.errors import Conflict, NotFound
from fleet.model.lifecycle import InstanceState
from fleet.model.request import PlacementRequest, Reason, parse_placement_request
from fleet.model.resources import Amounts
from fleet.placement.stage import all_strategies
from fleet.services.context import Context
from fleet.services.explaining import placed_event
from fleet.services.scheduling.create import image_needs
from fleet.services.scheduling.place import Candidate, Placed, Placing, Refusal, place

NO_INSTANCE = "no such instance"
PLACEABLE = frozenset({InstanceState.RUNNING, InstanceState.STOPPED})
"""The states in which an instance is somewhere for good, so that it can be placed again or forked."""


Completed = Callable[[Candidate, Plan], Plan]


def as_it_is(_on: Candidate, plan: Plan) -> Plan:
    """Add nothing to a plan."""
    return plan


@dataclass(frozen=True, slots=True)
class Subject:
    """An instance in a state in which it can be placed again, and its charge."""

    instance: InstanceView
    charge: Charge

    @property
    def node(self) -> str:
        """The name of the node that holds it."""
        return self.instance.node or ""

    @property
    def overhead_mb(self) -> int:
        """What its charge holds beyond its memory: the overhead of the time when it was made."""
        return self.charge.amounts.memory_mb - self.instance.memory_mb

    def holds(self, target: Amounts) -> Amounts:
        """Return what its charge holds at another size of the instance."""
        return Amounts(
            target.cpus, max(0, target.memory_mb + self.overhead_mb), target.disk_gb, self.charge.amounts.instances
        )


@dataclass(frozen=True, slots=True)
class Chosen:
    """Where the instance is to be, held in the ledger. `moves`: its node holds it too, until the move ends.

    `decision_id` None: the instance has that size where it is already, and nothing was decided.
    """

    node_id: int
    node: str
    decision_id: str | None
    moves: bool


def subject(ctx: Context, instance_uuid: str) -> Subject:
    """Return the instance and its charge.

    Raises:
        NotFound: no such instance.
        Conflict: it is being made, moved or deleted, or it failed; the sentence says which.
    """
    instance = instances.get(ctx.database, instance_uuid)
    if instance is None or instance.state is InstanceState.DELETED:
        raise NotFound(NO_INSTANCE)
    if instance.state not in PLACEABLE:
        raise Conflict(f"the instance is {instance.state}; only a running or stopped one can be placed again or forked")
    held = {charge.role: charge for charge in charges.of_instance(ctx.database, instance_uuid)}
    if "incoming" in held:
        raise Conflict("the instance is being moved; wait until that has ended")
    if "primary" not in held:
        raise Conflict(f"the instance is {instance.state} but holds no room in the ledger")
    return Subject(instance, held["primary"])


def made_with(db: Database, instance: InstanceView) -> dict[str, Any]:
    """Return what an instance was made with, as placement is asked again, with what its image and its guest need.

    A strategy that is not installed any more is left out: it would order nodes, and who fits does not depend on it.
    """
    made = {name: value for name, value in instance.request.items() if name not in {"ssh_keys", "user_data"}}
    if machine := instance.guest.get("machine"):
        made["machine"] = machine
    if instance.image_id and (needs := image_needs(images.by_id(db, instance.image_id))):
        made["image_needs"] = needs.model_dump()
    if made.get("strategy") and made["strategy"] not in all_strategies():
        del made["strategy"]
    return made


def question(
    ctx: Context, who: Subject, reason: Reason, holds: Amounts | None = None, **changed: Any
) -> PlacementRequest:
    """Return what is asked for it; `holds`: what its charge is to hold, `changed`: fields that differ.

    Raises:
        InvalidRequest: a field breaks a rule.
    """
    holds = holds or who.charge.amounts
    overhead = ctx.configuration().instance_overhead_mb
    body: dict[str, Any] = {
        **made_with(ctx.database, who.instance),
        "namespace": who.instance.namespace,
        "instance": who.instance.uuid,
        "reason": str(reason),
        "cpus": holds.cpus,
        # Stages add the overhead of today; what it was made with is in what it holds.
        "memory_mb": max(1, holds.memory_mb - overhead),
        "disk_gb": holds.disk_gb,
        "gpus": who.charge.gpus.count,
        "gpu_kind": who.charge.gpus.kind,
        "gpu_profile": who.charge.gpus.profile,
        **changed,
    }
    placement = dict(body.get("placement") or {})
    if "placement" not in changed and (reason is not Reason.RESIZE or placement.get("node") != who.node):
        placement.pop("node", None)
    return parse_placement_request({**body, "placement": placement})


def place_again(
    ctx: Context,
    who: Subject,
    request: PlacementRequest,
    *,
    holds: Amounts | None = None,
    completed: Completed = as_it_is,
    told: Mapping[str, Any] = MappingProxyType({}),
) -> Chosen | Refusal:
    """Decide on `request` and walk; refusals leave an event.

    `holds`: what its charge is to hold, where that changes. `completed` adds what the caller writes (its operation, a
    retry key) to the plan, `told` goes in the event.

    Raises:
        Conflict: the instance was deleted, or somebody else began to move it, meanwhile.
        DatabaseUnavailable: nothing is known, nothing was placed.
    """
    instance, home, sized = who.instance, who.charge.node_id, holds or who.charge.amounts
    per_vcpu = ctx.configuration().scheduler_demand_per_vcpu

    def plan(on: Candidate) -> Plan:
        stays = on.node_id == home
        charge: Growth = ResizeCharge.of(on.charge, demand_per_vcpu=per_vcpu)
        if not stays:
            held = who.charge
            charge = ReserveCharge.of(on.charge, held=held.amounts, gpus=held.gpus, sleepy=held.sleepy)
        size = replace(sized, memory_mb=sized.memory_mb - who.overhead_mb)
        events = placed_event.of(
            instance.uuid,
            on,
            sized,
            # Which only a move may not choose: a resize may have tried to grow there.
            previous_node=None if request.reason is Reason.RESIZE else who.node,
            message=placed_event.RESIZED if stays else placed_event.MOVE_BEGUN,
            from_node=who.node,
            reason=str(request.reason),
            **told,
        )
        written = Plan(
            charge=charge,
            # What the instance brings binds where it goes, not where it is.
            guards=replace(on.guards, rules=None) if stays else on.guards,
            changes=(InstanceChange(uuid=instance.uuid, states=PLACEABLE, size=size if stays else None),),
            decision=on.decision,
            events=events,
        )
        return completed(on, written)

    placing = Placing(
        request=request, instance_uuid=instance.uuid, namespace=instance.namespace, plan=plan, charged=sized
    )
    placed = place(ctx, placing)
    if isinstance(placed, Outdated):
        raise Conflict("the instance was deleted or failed while a node was chosen for it")
    if isinstance(placed, Refusal):
        placed_event.record_refused(ctx.database, instance.uuid, placed, reason=str(request.reason), from_node=who.node)
        return placed
    return _chosen(ctx, placed, home)


def _chosen(ctx: Context, placed: Placed, home: int) -> Chosen:
    """Return the answer. What was there already is ours when our decision is: it stands or falls with the charge."""
    moves = placed.node_id != home
    decision_id: str | None = placed.decision_id
    if not placed.is_new and decisions.get(ctx.database, placed.decision_id) is None:
        if moves:
            raise Conflict("somebody else began to move the instance meanwhile; wait until that has ended")
        decision_id = None
    return Chosen(placed.node_id, placed.node, decision_id, moves)
