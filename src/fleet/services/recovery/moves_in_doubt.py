"""Finding the guest of a migration that an operator ended during its copy, while neither node answered.

The instance is lost on an assumed node, and a clean-up on the destination remembers both (`clean.in_doubt`). That is
the source if both are evacuated (`lost_moves.end_at_fence`), and the destination once the source is given up.

| assumed     | what happens                                | result                                                   |
|-------------|---------------------------------------------|----------------------------------------------------------|
| source      | the destination returns with the guest      | The instance and its charge go to the destination.       |
| source      | the destination returns without it          | The doubt ends.                                          |
| source      | the source returns without the guest        | The instance and its charge go to the destination.       |
| source      | the source returns with it                  | It stays lost, unless both nodes share all its disks.    |
| source      | the source is given up                      | Both go to the destination, which is now assumed.        |
| destination | the destination returns with the guest      | The doubt ends.                                          |
| destination | it returns without it, or is given up       | The instance is lost with the source, uncharged.         |
| either      | an evacuation finishes                      | The doubt ends.                                          |

A source keeps its domain for a moment after the switch, so its domain proves nothing. The clean-up waits as long as the
doubt lasts, because the destination may have the newest disk. Only `node remove --lost` gives that disk up.
"""

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from fleet.ledger.checks import observed_domains
from fleet.ledger.db.database import Database
from fleet.ledger.plan import AddCharge, Plan, ReleaseCharges
from fleet.ledger.records import instances, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import Ending, NewParams
from fleet.ledger.records.queue import migration
from fleet.ledger.records.queue.migration import Reservation
from fleet.model.access.actor import RECOVERY
from fleet.model.capacity.resources import Amounts
from fleet.model.disks import DEFAULT_POOL, pools_with_files
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.operations.operation import CREATING_STEP, OperationView
from fleet.model.operations.operation_params import CleanParams
from fleet.model.request import PlacementRequest
from fleet.services.base.context import Context
from fleet.services.inventory.offer_limits import assignment_problem
from fleet.services.operations.deletion import clean
from fleet.services.operations.engine.submit import submit
from fleet.services.operations.engine.undo import abort_move, leftovers_of
from fleet.services.operations.node.node_queries import Copy, copy_on, domains_if_answering

FOUND: Final = "domain found on a node"
OLDER_DISK: Final = "if the guest had already switched to it, what it wrote there is lost, and it keeps its older disk"
FOUND_ON_DESTINATION: Final = "the destination of its migration has returned with the guest"


def _clean_up_of(db: Database, instance: InstanceView) -> OperationView | None:
    """None: it is certain which node has the guest."""
    doubts = [operation for operation in operations.all_open(db, instance.uuid) if clean.holds_doubt(db, operation)]
    return doubts[-1] if doubts else None


def confirm_node(ctx: Context, instance: InstanceView) -> bool:
    """Return whether a lost instance may resume on its node. If its guest is on the other one, record that."""
    assert instance.node_id is not None
    clean_up = _clean_up_of(ctx.database, instance)
    if clean_up is None:
        return True
    copy = copy_on(ctx, instance.node_id, instance.uuid)
    if copy in {Copy.ABSENT, Copy.PAUSED}:
        _record_on_other_node(ctx, instance, clean_up)
    if copy is not Copy.COMPLETE:
        return False
    destination = clean_up.node_id
    assert destination is not None
    return destination == instance.node_id or _move_to(ctx.database, instance, destination).shares_all


def ask_destination(ctx: Context, uuid: str) -> None:
    """End the doubt about an instance that is lost on its source, if the destination answers."""
    instance = instances.get(ctx.database, uuid)
    clean_up = _clean_up_of(ctx.database, instance) if instance else None
    if instance is None or clean_up is None or clean_up.node_id == instance.node_id:
        return
    assert clean_up.node_id is not None
    copy = copy_on(ctx, clean_up.node_id, uuid)
    if copy in {Copy.ABSENT, Copy.PAUSED}:
        submit(ctx, Plan(changes=(_as_read(instance), *clean.end_doubts(ctx.database, uuid))))
    elif copy is Copy.COMPLETE:
        _withdraw_evacuation(ctx, uuid)
        instance = instances.get(ctx.database, uuid)
        if instance is not None and clean.holds_doubt(ctx.database, clean_up):
            _record_on_other_node(ctx, instance, clean_up)  # does nothing while an evacuation continues


def _withdraw_evacuation(ctx: Context, uuid: str) -> None:
    """End an evacuation that no worker holds and that has no domain yet. It may be waiting for the clean-up."""
    reservation = migration.reservation(ctx.database, uuid)
    move = operations.get(ctx.database, reservation.holder or "") if reservation else None
    if reservation is None or move is None or move.kind is not OperationKind.EVACUATE or move.step == CREATING_STEP:
        return
    ending = Ending(move.uuid, FOUND_ON_DESTINATION, lease_number=move.lease_number, at_step=move.step)
    submit(ctx, abort_move(reservation, FOUND_ON_DESTINATION, leftovers_of(move), ending))


def leave_source(ctx: Context, uuid: str, source: int) -> None:
    """If an instance is assumed on a source that is being given up, assume it on the destination instead."""
    instance = instances.get(ctx.database, uuid)
    clean_up = _clean_up_of(ctx.database, instance) if instance else None
    if instance is None or clean_up is None or instance.node_id != source or clean_up.node_id == source:
        return
    params = CleanParams.of(clean_up.params)
    destination = params.other_node_id
    assert destination is not None
    swapped = NewParams(clean_up.uuid, replace(params, assumed_node_id=destination, other_node_id=source).stored())
    charge = _charge_on(ctx, instance, destination)
    observed_domains.record(ctx.database, charge, Plan(changes=(_as_read(instance), swapped)))


def may_have_newest_disk(db: Database, node_id: int, instance: InstanceView) -> bool:
    """Whether the node is the destination of the instance's move in doubt, and has a copy of a disk of its own."""
    clean_up = _clean_up_of(db, instance)
    if clean_up is None or clean_up.node_id != node_id or instance.node_id == node_id:
        return False
    return not _move_to(db, instance, node_id).shares_all


def incomplete_pools(db: Database, instance: InstanceView) -> Collection[str]:
    """Return the pools of a lost instance's node whose disks are copies that may never have been finished."""
    clean_up = _clean_up_of(db, instance)
    if clean_up is None or clean_up.node_id != instance.node_id or not CleanParams.of(clean_up.params).set_aside:
        return ()
    return clean.pools_of(clean_up)


def _charge_on(ctx: Context, instance: InstanceView, node_id: int) -> AddCharge:
    """Charge the hardware that the domain has there. If the node is silent, the ledger chooses for the next start."""
    request = PlacementRequest.model_validate({**instance.request, **instance.size._asdict()})
    charge = AddCharge(
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=node_id,
        amounts=Amounts(),
        resources=request.resource_needs,
    )
    domains = domains_if_answering(ctx, node_id) if request.needs else None
    for domain in domains or ():
        if domain.uuid == instance.uuid and assignment_problem(domain.hardware) is None:
            return replace(charge, resources=domain.hardware.bind(charge.resources), gpu_uuids=domain.gpu_uuids)
    return charge


def _move_to(db: Database, instance: InstanceView, destination: int) -> Reservation:
    """Describe the migration again, whose reservation has been released."""
    assert instance.node_id is not None
    pools = frozenset(pools_with_files(instance.disks))
    common = migration.storages_of(db, instance.node_id).items() & migration.storages_of(db, destination).items()
    return Reservation(
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        source=instance.node_id,
        destination=destination,
        source_pools=pools,
        destination_pools=pools,
        shared_pools=pools.intersection(dict(common)),
        holder=None,
        has_only_home_in_default=all(disk.pool != DEFAULT_POOL for disk in instance.disks),
    )


def _as_read(instance: InstanceView) -> InstanceChange:
    return InstanceChange(uuid=instance.uuid, states={InstanceState.LOST}, as_of_us=instance.updated_at_us)


def _record_on_other_node(ctx: Context, instance: InstanceView, clean_up: OperationView) -> None:
    assert instance.node_id is not None
    uuid = instance.uuid
    other = CleanParams.of(clean_up.params).other_node_id
    assert other is not None
    as_read = _as_read(instance)
    if clean_up.node_id == instance.node_id:
        lost = replace(as_read, node_id=other)
        submit(ctx, Plan(charge=ReleaseCharges(uuid, {"lost": True}, by=RECOVERY), changes=(lost,)))
        return

    # Like every guest that is found on a node, it is charged there even without room. `record` keeps the charge's size.
    charge = _charge_on(ctx, instance, other)
    move = _move_to(ctx.database, instance, other)
    payload = {"node": clean_up.node, "previous_node": instance.node, "previous_state": str(instance.state)}
    found = Event("instance", uuid, FOUND, payload, "warning", by=RECOVERY)
    older_disk = clean.keeping_disk(ctx.new_uuid(), move, move.source)
    observed_domains.record(ctx.database, charge, Plan(changes=(as_read,), operation=older_disk, events=(found,)))
