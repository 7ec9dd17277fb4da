"""The admin's two decisions on what is weaker than the cluster's snapshot policy. Both are safe to repeat.

With the uuid of an instance, a decision concerns only its own settings. Otherwise it concerns the namespace's policy
and the settings of all its instances.
"""

from dataclasses import dataclass

from fleet.ledger.records.snapshots import snapshot_exceptions, snapshot_policies
from fleet.model.access.actor import Actor
from fleet.model.errors import Conflict
from fleet.model.instances.update import InstanceUpdate
from fleet.model.snapshots.snapshot_coverage import PolicyUse
from fleet.model.snapshots.snapshot_minimum import GuestChoices
from fleet.services.base.context import Context
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.disks.disk_requests import UpdateDisk, change_disk
from fleet.services.operations.engine.submit import own_instance
from fleet.services.scheduling.place import Refusal


@dataclass(frozen=True, slots=True)
class Decided:
    namespace: str
    policy: bool
    instances: list[str]  # their names


def accept(ctx: Context, namespace: str, uuid: str | None, *, by: Actor) -> Decided:
    db = ctx.database
    has_policy = _concerns_policy(ctx, namespace, uuid)
    guests = snapshot_exceptions.guests(db, namespace, uuid)
    undecided = [guest.uuid for guest in guests if not guest.is_accepted]
    snapshot_exceptions.accept(db, namespace if has_policy else None, undecided, by=by)
    return Decided(namespace, has_policy, [guest.name for guest in guests])


def end(ctx: Context, namespace: str, uuid: str | None, *, by: Actor) -> Decided:
    db = ctx.database
    has_policy = _concerns_policy(ctx, namespace, uuid)
    if has_policy:  # first, because an accepted policy excuses the guests that are no weaker than it
        snapshot_policies.remove(db, namespace, by=by)
    guests = snapshot_exceptions.guests(db, namespace, uuid)
    for guest in guests:
        _raise_to_minimum(ctx, guest.uuid, by)
    return Decided(namespace, has_policy, [guest.name for guest in guests])


def _concerns_policy(ctx: Context, namespace: str, uuid: str | None) -> bool:
    """Raises Conflict if the instance has no weaker settings of its own, so that the decision would miss it."""
    policy = snapshot_policies.get(ctx.database, namespace)
    is_weaker = policy is not None and policy.exception is not None
    if uuid is not None and is_weaker and not snapshot_exceptions.guests(ctx.database, namespace, uuid):
        raise Conflict(f"the instance has no weaker settings, but namespace {namespace} has; name the namespace")
    return is_weaker and uuid is None


def _raise_to_minimum(ctx: Context, uuid: str, by: Actor) -> None:
    instance = own_instance(ctx.database, uuid, None)
    if instance.data_disks and not instance.disk_gb:
        problem = f"instance {instance.name} has no root disk, so no snapshot can hold its data disks"
        raise Conflict(
            f"{problem}; remove these, or accept that with `fleet snapshot exception accept --instance {uuid}`"
        )
    choices = GuestChoices.of(instance.request)
    minimum = snapshot_policies.minimum_for(ctx.database, instance.namespace)
    if minimum is not None and minimum.schedule_shortfall(choices):
        by_policy = InstanceUpdate(snapshot_every_seconds=0, snapshot_policy=PolicyUse.ON)
        result = update_instance(ctx, uuid, None, by_policy, by=by)
        if isinstance(result, Refusal):
            raise Conflict(f"instance {instance.name} is busy; repeat the request")
    for name in sorted(choices.left_out):
        change_disk(ctx, uuid, None, UpdateDisk(name, snapshot=True), by=by)
