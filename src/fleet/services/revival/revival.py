"""`fleet ctl restore-guests`: a revival for each guest that its node lacks (docs/adr/0076).

Nothing is kept between two calls. Each call asks the nodes anew, and reports an open revival instead of adding another.
"""

from collections.abc import Collection
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import partial
from typing import Final

from fleet.ledger import takeovers
from fleet.ledger.checks import observed_domains
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import Outdated, Plan
from fleet.ledger.records import instances, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.ledger.records.snapshots.disk_snapshots import Reading
from fleet.model.access.actor import Actor
from fleet.model.domains.domain import Domain, DomainState
from fleet.model.errors import Busy, Conflict, DatabaseUnavailable, FleetError, WorkerUnavailable
from fleet.model.instances.identity import first_uuid
from fleet.model.lifecycle import POWERED, InstanceState, OperationKind, OperationState
from fleet.model.nodes.node import NodeState
from fleet.model.operations.operation import OperationView
from fleet.model.operations.operation_params import RevivalParams
from fleet.model.snapshots.disk_snapshot import DiskSnapshot
from fleet.model.storage.disk_actions import DiskAction
from fleet.placement.explain.rehearsal import rehearse
from fleet.queue.jobs import WakeUp
from fleet.services.audit.domain_corrections import record_absent
from fleet.services.audit.stray_disks import StrayDisks
from fleet.services.base.context import Context
from fleet.services.disk_snapshots import catalogue, history
from fleet.services.operations.acceptance import require_accepted
from fleet.services.operations.boot import second_copies
from fleet.services.operations.engine.submit import CONTENDED, submit
from fleet.services.operations.obstacles import Situation
from fleet.services.operations.snapshots import restored_virtual_hardware
from fleet.services.operations.snapshots.restore import require_fit
from fleet.services.operations.snapshots.restore_choice import in_words
from fleet.services.recovery.loss import facts_without_domain, has_run_last
from fleet.services.revival import missing_guests, revival_disks, revival_moves, revival_placement
from fleet.services.revival.missing_guests import Census
from fleet.services.revival.revival_disks import DiskPlan
from fleet.services.revival.revival_placement import Choice
from fleet.services.scheduling import placed_event
from fleet.services.scheduling.advice import scenario_now
from fleet.services.scheduling.decided import Applicant, Candidate
from fleet.services.scheduling.place import Placed, Refusal, place

BEING_REVIVED: Final = "its guest is being brought back"


class Outcome(StrEnum):
    PLANNED = "planned"  # in a dry run
    WAITING = "waiting"  # for something that usually ends by itself
    RESTORING = "restoring"
    RESTORED = "restored"
    BLOCKED = "blocked"  # the operator must act
    FAILED = "failed"


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """What the operator asks for. An empty filter allows all."""

    uuids: Collection[str] = ()
    nodes: Collection[str] = ()
    snapshot: str | None = None  # in place of the last good one
    rebuild: bool = False
    disks_on: str | None = None  # the node whose copies count, for the guest of a removed node
    dry_run: bool = False
    by: Actor

    @property
    def gives_up_copies(self) -> bool:
        """Whether the operator has said where a missing disk comes from, so that a doubtful copy does not count."""
        return self.snapshot is not None or self.rebuild


@dataclass(frozen=True, slots=True, kw_only=True)
class Revival:
    uuid: str
    namespace: str
    name: str
    node: str | None
    state: Outcome
    starts: bool
    snapshot: str | None = None  # its name
    disks: dict[str, str] = field(default_factory=dict)  # the `DiskAction` by name
    note: str = ""
    warnings: tuple[str, ...] = ()
    operation_id: str | None = None


def revive_guests(ctx: Context, order: Order) -> list[Revival]:
    missing, census = missing_guests.find(ctx, uuids=order.uuids, node_names=order.nodes)
    if missing and not order.dry_run:
        revival_placement.forget_vanished_storages(ctx.database, census)
    # The guests of a removed node must not take the room of the guests that stay on their nodes.
    missing.sort(key=lambda instance: instance.node not in census.nodes)
    stray_disks = StrayDisks(ctx)
    return [_revive(ctx, instance, census, stray_disks, order) for instance in missing]


def follow(db: Database, revival: Revival) -> Revival:
    """Return the present state of a revival that has an operation."""
    operation = operations.get(db, revival.operation_id or "")
    if operation is None:
        return replace(revival, state=Outcome.FAILED, note="its operation is gone")
    if operation.state is OperationState.DONE:
        return replace(revival, state=Outcome.RESTORED, note="")
    if operation.finished_at is None:
        return replace(revival, note=operation.progress or operation.error or "")
    command = f"fleet ctl restore-guests {revival.uuid}"
    remedy = f"try again with `{command}`"
    tried = disk_snapshots.get(db, RevivalParams.of(operation.params).snapshot or "")
    older = history.predecessor(db, tried) if tried else None
    if older is not None:
        remedy += f", or take the next older snapshot by adding `--snapshot {older.name}`"
    return replace(revival, state=Outcome.FAILED, note=f"{operation.error}; {remedy}")


def _revive(ctx: Context, instance: InstanceView, census: Census, stray_disks: StrayDisks, order: Order) -> Revival:
    revival = Revival(
        uuid=instance.uuid,
        namespace=instance.namespace,
        name=instance.name,
        node=instance.node,
        state=Outcome.BLOCKED,
        starts=has_run_last(instance),
    )
    queue = operations.unfinished(ctx.database, instance.uuid)
    for operation in queue:
        if operation.kind is OperationKind.REVIVE:
            return _under_way(ctx.database, instance, revival, operation)
    try:
        _require_gone(ctx.database, instance, census)
        require_accepted(OperationKind.REVIVE, Situation(ctx.database, instance, queue))
        instance = revival_moves.without_doubt(
            ctx, instance, census, gives_up_copies=order.gives_up_copies, dry_run=order.dry_run
        )
        snapshot = _snapshot_for(ctx, instance, order)
        refusals = []
        choices = revival_placement.choices(
            ctx, instance, census, disks_on=order.disks_on, gives_up_copies=order.gives_up_copies
        )
        for choice in choices:
            disks = revival_disks.plan_disks(instance, choice.surviving, snapshot, rebuild=order.rebuild)
            revival = replace(revival, disks=disks.by_name(), snapshot=disks.snapshot_name)
            if not order.gives_up_copies:
                stray_disks.require_none(instance, disks.names(DiskAction.RESTORED, DiskAction.STRANDED))
            revival_disks.require_possible(ctx.database, instance, disks)
            revived = revival_placement.as_revived(ctx.database, instance, disks)
            revival = replace(revival, warnings=restored_virtual_hardware.warnings(instance, revived))
            if order.dry_run:
                result = _foresee(ctx, revived, choice, revival)
            else:
                instance = _without_stale_charge(ctx, instance, revived, census, order.by)
                result = _request(ctx, instance, choice, disks, revival, order.by)
            if isinstance(result, Revival):
                return result
            refusals.append(result)
    except DatabaseUnavailable:
        raise
    except (Busy, WorkerUnavailable) as error:
        return replace(revival, state=Outcome.WAITING, note=error.detail)
    except FleetError as error:
        return replace(revival, note=error.detail)
    return replace(revival, note=f"no node admits it: {refusals[0]}; make room, and repeat this")


def _under_way(db: Database, instance: InstanceView, revival: Revival, operation: OperationView) -> Revival:
    params = RevivalParams.of(operation.params)
    snapshot = disk_snapshots.get(db, params.snapshot or "")
    made = {*(params.only_disks or ()), *(params.new_disks or ())}
    surviving = {disk.name for disk in instance.disks} - made
    disks = revival_disks.plan_disks(instance, surviving, snapshot, rebuild=True)
    return replace(
        revival,
        state=Outcome.RESTORING,
        snapshot=disks.snapshot_name,
        disks=disks.by_name(),
        operation_id=operation.uuid,
    )


def _require_gone(db: Database, instance: InstanceView, census: Census) -> None:
    """Raise unless the guest is on no node. The worker asks the other nodes again before it boots the guest."""
    home = census.nodes.get(instance.node or "")
    if home is not None and home.state == NodeState.MISSING:
        remedy = f"bring it back, or switch it off for good and run `fleet node remove {home.name} --lost`"
        raise Conflict(f"node {home.name} is missing; {remedy}")
    domain = census.domain_on(instance.node, instance.uuid)
    if domain is not None and instance.state in POWERED:
        raise Conflict(_way_to_disks(db, instance, missing_guests.lost_disks(instance, domain)))
    clean_ups = [other for other in operations.all_open(db, instance.uuid) if other.kind is OperationKind.CLEAN]
    if any(clean_up.is_put_back for clean_up in clean_ups):
        raise Busy("the disks that an evacuation has set aside must be put back first")
    identity = first_uuid(instance.uuid, instance.request)
    for node, domains in census.domains.items():
        for other in domains.values():
            is_twin = first_uuid(other.uuid, other.request) == identity and other.uuid != instance.uuid
            if is_twin and not _is_replaced_original(db, instance, other):
                problem = f"node {node} has the same machine as instance {other.uuid}, and it must not run twice"
                raise Conflict(f"{problem}; run `fleet ctl rebuild-ledger`, and delete the older of the two")
        if census.domain_on(node, instance.uuid) is None:
            continue
        if any(clean_up.node == node for clean_up in clean_ups):
            raise Busy(f"node {node} must first remove an older copy of the guest")
        raise Conflict(f"node {node} has its domain; record that with `fleet ctl rebuild-ledger`")
    for silent in census.silent:
        if silent.state not in {NodeState.MISSING, NodeState.CREATED} or silent is home:
            raise Busy(f"node {silent.name} has not said whether it has the guest; check its worker")
    if instance.state is InstanceState.LOST and operations.charged_node(db, instance.uuid) is not None:
        raise Busy("its node has only just returned")
    objection = second_copies.objection_to_boot(db, instance, starts=has_run_last(instance))
    if objection is not None:
        raise Conflict(objection.reason) if objection.is_final else Busy(objection.reason)


def _is_replaced_original(db: Database, instance: InstanceView, twin: Domain) -> bool:
    """An adopted guest stays beside its successor. Once the ledger knows that it runs, the gate of boots objects."""
    if not twin.adopted:
        return False
    return twin.state is DomainState.SHUT_OFF or takeovers.why_held_off(db, instance) is not None


def _way_to_disks(db: Database, instance: InstanceView, lost: list[str]) -> str:
    problem = f"its domain exists, but lacks {in_words(lost)}"
    ancestor = history.newest_ancestor(db, instance)
    if ancestor is None or not ancestor.snapshot.disk_contents.keys() >= set(lost):
        return f"{problem}, and no good snapshot has that data; put it back, or see `fleet ctl audit-domains`"
    options = " ".join(f"--disk {disk}" for disk in lost)
    restore = f"fleet instance restore {instance.uuid} --snapshot {ancestor.snapshot.name} {options}"
    return f"{problem}; run `fleet instance stop {instance.uuid} --force --wait`, and then `{restore}`"


def _snapshot_for(ctx: Context, instance: InstanceView, order: Order) -> DiskSnapshot | None:
    if order.snapshot is None:
        ancestor = history.newest_ancestor(ctx.database, instance)
        return ancestor.snapshot if ancestor else None
    chosen = catalogue.source_for(ctx.database, order.snapshot, instance.namespace)
    catalogue.require_good(chosen)
    names = [disk.name for disk in instance.disks]
    require_fit(ctx, chosen, instance, names, with_any_firmware=chosen.instance_uuid == instance.uuid)
    return chosen


def _foresee(ctx: Context, instance: InstanceView, choice: Choice, revival: Revival) -> Revival | str:
    """Each guest is judged alone, so together they may need more room than there is."""
    home = node_registry.get(ctx.database, instance.node or "")
    is_unfit = home is not None and revival_placement.lacks_features(instance, home)
    if is_unfit or operations.charged_node(ctx.database, instance.uuid) is None:
        verdict = rehearse(scenario_now(ctx, revival_placement.request_for(ctx, instance, choice)))
        if verdict.denial is not None:
            return f"the {verdict.denial.stage} has no room for it"
        if not verdict.is_admitted:
            return verdict.survival.refusal or verdict.decision.summary
    node = choice.nodes[0].name if len(choice.nodes) == 1 else None
    return replace(revival, state=Outcome.PLANNED, node=node)


def _without_stale_charge(
    ctx: Context, instance: InstanceView, revived: InstanceView, census: Census, by: Actor
) -> InstanceView:
    """Release a charge that needs a new admission, as the comparison of domains would within minutes."""
    db = ctx.database
    home = node_registry.get(db, instance.node or "")
    if home is None:
        return instance
    entry = observed_domains.named(db, [instance.uuid])[instance.uuid]
    if entry.updated_at_us != instance.updated_at_us:
        raise Busy(CONTENDED)
    fits = revival_placement.may_keep_charge(instance, home) and not revival_placement.lacks_features(revived, home)
    is_stale = entry.charged_node is not None and not fits
    # A node that was registered again takes no guest while the ledger has lost instances of it.
    if is_stale or instance.state is InstanceState.LOST:
        record_absent(ctx, census.nodes[home.name], entry, by)
        released = instances.get(db, instance.uuid)
        if released is None or released.state is not InstanceState.ERROR:
            raise Busy(CONTENDED)
        instance = released
    if home.state is NodeState.CREATED:
        raise Busy(f"node {home.name} is not active yet")
    return instance


def _request(
    ctx: Context, instance: InstanceView, choice: Choice, disks: DiskPlan, revival: Revival, by: Actor
) -> Revival | str:
    """Queue the operation. A text says why no node of the choice admits the guest."""
    operation_id = ctx.new_uuid()
    plan_on = partial(_plan, instance, disks, operation_id, by)
    started = replace(revival, state=Outcome.RESTORING, operation_id=operation_id)
    charged_node = operations.charged_node(ctx.database, instance.uuid)
    if charged_node is not None:
        if not submit(ctx, plan_on(node_id=charged_node, node=instance.node)):
            raise Busy(CONTENDED)
        return started

    def admission(on: Candidate) -> Plan:
        plan = plan_on(node_id=on.node_id, node=on.node)
        placed = placed_event.of(instance.uuid, on, on.charge.size, operation=operation_id, by=by)
        return replace(plan, charge=on.charge, guards=on.guards, decision=on.decision, events=(*placed, *plan.events))

    request = revival_placement.request_for(ctx, revival_placement.as_revived(ctx.database, instance, disks), choice)
    applicant = Applicant(request=request, instance_uuid=instance.uuid, decision_id=ctx.new_uuid())
    result = place(ctx, applicant, admission)
    if isinstance(result, Refusal):
        return result.detail
    if isinstance(result, Outdated) or operations.get(ctx.database, operation_id) is None:
        raise Busy(CONTENDED)
    assert isinstance(result, Placed)
    ctx.wake(WakeUp(operation_id, result.node_id))
    return replace(started, node=result.node)


def _plan(
    instance: InstanceView, disks: DiskPlan, operation_id: str, by: Actor, *, node_id: int, node: str | None
) -> Plan:
    params = RevivalParams(
        snapshot=disks.snapshot.uuid if disks.snapshot else None,
        only_disks=disks.names(DiskAction.RESTORED) or None,
        new_disks=disks.names(DiskAction.REBUILT, DiskAction.BLANK) or None,
        starts=has_run_last(instance),
        removed_node=instance.node if instance.node_state == NodeState.DELETED else None,
    )
    change = InstanceChange(
        uuid=instance.uuid,
        states={instance.state},
        as_of_us=instance.updated_at_us,
        to_state=InstanceState.ERROR,
        error=BEING_REVIVED,
        node_id=node_id,
        guest=facts_without_domain(instance),
        rescue={},
    )
    operation = NewOperation(
        uuid=operation_id,
        kind=OperationKind.REVIVE,
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=node_id,
        known=(),
        params=params.stored(),
        by=by,
    )
    payload = {"node": node, "operation": operation_id, "disks": disks.by_name()}
    return Plan(
        changes=(change,),
        operation=operation,
        disk_snapshot=Reading(params.snapshot) if params.snapshot else None,
        events=(Event("instance", instance.uuid, "instance revival requested", payload, "warning", by=by),),
    )
