"""Finding the guest of a migration that an operator ended during its copy, while neither node answered.

The instance is lost on one node, and a clean-up on the destination remembers the other (`clean.in_doubt`). The first
node is asked when it is active again, before the instance is restored there.

| the operator                    | assumed node | if that node returns without the guest             |
|---------------------------------|--------------|----------------------------------------------------|
| evacuated both, with a rebuild  | source       | The instance and its charge go to the destination. |
| gave the source up as lost      | destination  | The instance is lost with the source, uncharged.   |

A source keeps its domain for a moment after the switch. So if it returns with one, a destination with a disk of its
own is asked too, and its complete copy wins. The instance stays lost until the destination answers or is removed.
"""

from dataclasses import replace
from typing import Final

from fleet.ledger.checks import observed_domains
from fleet.ledger.plan import AddCharge, Plan, ReleaseCharges
from fleet.ledger.records import migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.migration import Reservation
from fleet.model.lifecycle import InstanceState
from fleet.model.operation import OperationView
from fleet.model.resources import Amounts
from fleet.services.base.context import Context
from fleet.services.operations import clean
from fleet.services.operations.node_queries import Copy, copy_on
from fleet.services.operations.submit import submit
from fleet.services.recovery.domain_comparison import FOUND

OLDER_DISK: Final = "if the guest had already switched to it, what it wrote there is lost, and it keeps its older disk"


def confirm_node(ctx: Context, instance: InstanceView) -> bool:
    """Return whether a lost instance may be restored on its node. If its guest is on the other one, record that."""
    assert instance.node_id is not None
    unfinished = operations.all_open(ctx.database, instance.uuid)
    doubts = [operation for operation in unfinished if operation.params.get(clean.ASSUMED) == instance.node_id]
    if not doubts:
        return True
    clean_up = doubts[-1]
    copy = copy_on(ctx, instance.node_id, instance.uuid)
    if copy in {Copy.ABSENT, Copy.PAUSED}:
        _record_on_other_node(ctx, instance, clean_up)
    if copy is not Copy.COMPLETE:
        return False

    destination = clean_up.node_id
    assert destination is not None
    if destination == instance.node_id or migration.sees_disk(ctx.database, instance.uuid, destination):
        return True
    newer_copy = copy_on(ctx, destination, instance.uuid)
    if newer_copy is Copy.COMPLETE:
        _record_on_other_node(ctx, instance, clean_up)
    return newer_copy in {Copy.ABSENT, Copy.PAUSED}


def _record_on_other_node(ctx: Context, instance: InstanceView, clean_up: OperationView) -> None:
    assert instance.node_id is not None
    uuid = instance.uuid
    other = clean_up.params[clean.OTHER]
    as_read = InstanceChange(uuid=uuid, states={InstanceState.LOST}, as_of_us=instance.updated_at_us)
    if clean_up.node_id == instance.node_id:
        lost = replace(as_read, node_id=other)
        submit(ctx, Plan(charge=ReleaseCharges(uuid, {"lost": True}), changes=(lost,)))
        return

    # Like every guest that is found on a node, it is charged there even without room. `record` keeps the charge's size.
    charge = AddCharge(instance_uuid=uuid, namespace=instance.namespace, node_id=other, amounts=Amounts())
    move = Reservation(
        instance_uuid=uuid,
        namespace=instance.namespace,
        source=instance.node_id,
        destination=other,
        shared=migration.sees_disk(ctx.database, uuid, other),
        holder=None,
    )
    payload = {"node": clean_up.node, "previous_node": instance.node, "previous_state": str(instance.state)}
    found = Event("instance", uuid, FOUND, payload, "warning")
    older_disk = clean.keeping_disk(ctx.new_uuid(), move, move.source)
    observed_domains.record(ctx.database, charge, Plan(changes=(as_read,), operation=older_disk, events=(found,)))
