"""Changes an instance in place, under the locks of admission (`capacity/admission.py`).

| lock                                   | excludes                                                   |
|----------------------------------------|------------------------------------------------------------|
| its node                               | arrivals and other updates there, and a change of labels   |
| the topologies of the affected rules   | the same on those nodes                                    |
| its namespace, for a rename            | every create, and other renames                            |
| the networks that it joins             | a change of their records, and other joins                 |
| its charges                            | the start of a move, which then finds the new revision     |
| its row                                | a delete, and the admission of a pending instance          |
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from sqlalchemy import Connection

from fleet.ledger import virtual_hardware_changes
from fleet.ledger.capacity import charges, locked_neighbours, locked_rules
from fleet.ledger.capacity.rule_scope import Change
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import NOW, Batch, Record, Source, Sql, to_json
from fleet.ledger.networks import (
    address_dependencies,
    addresses,
    allocation,
    former_addresses,
    interface_changes,
    records,
)
from fleet.ledger.nodes import node_rows
from fleet.ledger.plan import Outdated, Rollback
from fleet.ledger.records import cdroms, events, instances, operations
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.events import Event
from fleet.ledger.records.history import former_names
from fleet.ledger.records.instance_queries import instance_names, watches
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.snapshots import snapshot_policies, snapshot_schedules, unsaved_guests
from fleet.model.access.actor import FLEET, Actor
from fleet.model.access.permissions import Permission
from fleet.model.capacity.admission import Busy, Charge
from fleet.model.domains.domain import DomainRecord
from fleet.model.domains.newer_record import (
    DESTRUCTIVE_KINDS,
    REVISION_MAX,
    has_stronger_protection,
    is_later,
    request_with,
    with_later_updates,
)
from fleet.model.errors import Conflict, Forbidden, NoSuch
from fleet.model.expected_values import Values, require_unchanged
from fleet.model.instances.protection import Protector, protector_of
from fleet.model.instances.stored_request import StoredRequest, without_fields
from fleet.model.instances.update import (
    PLACEMENT_FIELDS,
    SCHEDULE_FIELDS,
    VIRTUAL_HARDWARE_FIELDS,
    InstanceUpdate,
    changeable_values,
    shown_values,
)
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.networks.inheritance import with_present_settings
from fleet.model.networks.interface_update import STORED_FIELDS, InterfaceUpdate
from fleet.model.networks.interfaces import interfaces_of
from fleet.model.networks.network_access import reported_network
from fleet.model.operations.operation import CHANGING_STEP, EvacuationMethod
from fleet.model.operations.operation_params import EvacuationParams
from fleet.model.rate_limits import LIMIT_FIELDS, require_enforceable
from fleet.model.request import parse_stored_request
from fleet.model.scheduling.affinity import DEPRECATED_EVENT, parse_affinity
from fleet.model.scheduling.neighbour_rules import Break
from fleet.model.snapshots.snapshot_minimum import GuestChoices
from fleet.placement.rules import Constraints, pin_constraint

UPDATED = "instance updated"
FORCED = "instance updated against its own constraints"
SETTINGS_RENEWED = "instance got the present settings of its networks"
VARIABLES_RESET = "instance got new UEFI variables"
RECORD_TAKEN = "record taken from the domain"

LOCK = Sql("SELECT revision FROM instances WHERE uuid = :uuid {for_update}")
WRITE = Sql(f"""
    UPDATE instances SET name = :name, request = :request, protected = :protected, protected_by = :protected_by,
        revision = {instances.NEXT_REVISION}, updated_at = {{now}}
    WHERE uuid = :uuid
""")
# A process reads a node's guests again only when its generation has changed (`nodes/guest_rows.py`).
RAISE_GENERATION = Sql("UPDATE scheduler_node_capacity SET generation = generation + 1 WHERE node_id IN :nodes")
WORKERS = Sql("SELECT worker FROM nodes WHERE id IN :nodes AND worker IS NOT NULL")
DELETE_TAGS = Sql("DELETE FROM instance_tags WHERE instance_uuid = :uuid")
SET_RECORDED = Sql("UPDATE instances SET [disk_ids = :disk_ids,] revision = :revision WHERE uuid = :uuid")
# Not the present time: no user requested this, so it must not overtake a record that a restored ledger has lost.
SET_REQUEST = Sql(
    "UPDATE instances SET request = :request, revision = revision + 1, updated_at = {now} WHERE uuid = :uuid"
)
MARK_UNLISTED = Sql("UPDATE instances SET addresses_listed = 'no' WHERE uuid = :uuid")
CHANGED_SINCE = Sql(f"""
    SELECT JSON_EXTRACT(payload, '$.changed') FROM events
    WHERE object_type = 'instance' AND object_id = :uuid AND message = '{UPDATED}' AND at > :since
""")
LAST_EVENT = Sql(f"""
    SELECT id, at FROM events WHERE object_type = 'instance' AND object_id = :uuid AND message = '{UPDATED}'
    ORDER BY id DESC LIMIT 1
""")
# After a failover, another event may have the id of one that was never committed.
EVENT_EXISTS = Sql("SELECT 1 FROM events WHERE id = :id AND at = :at")
PROTECTION_CHANGED_AT = Sql(f"""
    SELECT at FROM events WHERE object_type = 'instance' AND object_id = :uuid
        AND message IN ('{UPDATED}', '{RECORD_TAKEN}') AND JSON_EXTRACT(payload, '$.after.protected') IS NOT NULL
    ORDER BY id DESC LIMIT 1
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateResult:
    before: InstanceView
    after: InstanceView  # as it is now, or as it would be
    changed: Sequence[str]  # the names of the values that differ
    own_breaks: Sequence[str] = ()  # its new constraints that do not hold on its node
    neighbour_breaks: Sequence[Break] = ()
    event: Record | None = None  # None: nothing was written
    is_exception: bool = False  # the admin has taken it below the cluster's snapshot policy

    @property
    def breaks_constraints(self) -> bool:
        return bool(self.own_breaks or self.neighbour_breaks)


class _NotWritten(Exception):
    """Rolls back the addresses that the update has taken."""

    def __init__(self, result: UpdateResult) -> None:
        self.result = result


def update(
    db: Database,
    uuid: str,
    namespace: str,
    wanted: InstanceUpdate,
    *,
    with_rules: bool,
    by: Actor,
    reset_id: str = "",
    may_waive: bool = False,
) -> UpdateResult | Busy | Outdated:
    """Write the update, unless it is a dry run, changes nothing, or breaks a constraint without `force`.

    `with_rules` is false under `AFFINITY_MATCHING=preferred`. After `Busy` or `Outdated`, try again.
    `may_waive`: the caller has the permission `WAIVE_SAFEGUARDS`.
    """

    def work(conn: Connection) -> UpdateResult:
        node_ids = _lock_nodes(conn, uuid)
        if wanted.name:
            namespaces.TOUCH.run(conn, name=namespace)
        elif wanted.names_interfaces:
            namespaces.HOLD.first(conn, name=namespace)
        seen = instances.get(conn, uuid) if wanted.names_interfaces else None
        interfaces = None if seen is None else interface_changes.reserve(conn, seen, wanted)
        before, held = _lock_instance(conn, uuid, node_ids)
        if seen is not None and seen.request != before.request:
            raise Rollback(Outdated("instance"))
        result = _changed(before, wanted, interfaces, reset_id, may_waive=may_waive)
        require_unchanged(wanted.expected, _shown(before), _shown(result.after))
        if not {"snapshot_policy", *SCHEDULE_FIELDS}.isdisjoint(result.changed):
            is_exception = snapshot_policies.require_minimum(
                conn,
                namespace,
                GuestChoices.of(before.request),
                GuestChoices.of(result.after.request),
                may_waive=may_waive,
            )
            result = replace(result, is_exception=is_exception)
        if "name" in result.changed:
            instance_names.require_free(conn, namespace, wanted.name)
        if any(name in InterfaceUpdate.model_fields for name in result.changed):
            interface_changes.require_changeable(conn, before, result.after.request, charges=len(held))
        if "protected" in result.changed and result.after.protected:
            _require_no_rebuild(conn, before)
        if any(name in LIMIT_FIELDS for name in result.changed):
            for worker in WORKERS.scalars(conn, nodes=[charge.node_id for charge in held]):
                require_enforceable(result.after.request, json.loads(worker), reported_network(before.guest))
        if changed := VIRTUAL_HARDWARE_FIELDS.intersection(result.changed):
            workers = [json.loads(worker) for worker in WORKERS.scalars(conn, nodes=node_ids)]
            virtual_hardware_changes.require_changeable(
                conn, before, result.after, changed=changed, is_moving=len(held) > 1, workers=workers
            )
        if not PLACEMENT_FIELDS.isdisjoint(result.changed) and held:
            if len(held) > 1:
                problem = "the instance is being moved; change its tags, rules, labels or pin when that has ended"
                raise Conflict(problem, state=str(before.state))
            result = _checked(conn, result, held[0].node_id, with_rules=with_rules)
        if wanted.dry_run or not result.changed or (result.breaks_constraints and not wanted.force):
            raise _NotWritten(result)
        _write(conn, result, _events(result, by))
        RAISE_GENERATION.run(conn, nodes=[charge.node_id for charge in held])
        db.fault("api_before_update_commit")
        written = instances.get(conn, uuid)
        assert written is not None
        return replace(result, after=written, event=LAST_EVENT.one(conn, uuid=uuid))

    def is_committed(conn: Connection, result: UpdateResult) -> bool:
        """The revision cannot tell, because another update may have followed. A repetition would undo that one."""
        LOCK.first(conn, uuid=uuid)
        return result.event is not None and bool(EVENT_EXISTS.scalar(conn, **result.event))

    try:
        return db.unit_once(work, is_committed)
    except _NotWritten as unwritten:
        return unwritten.result
    except Rollback as rollback:
        outcome = rollback.outcome
        assert isinstance(outcome, Busy | Outdated)
        return outcome


def rename(conn: Connection, instance: InstanceView, name: str, by: Actor) -> None:
    """The caller has locked the namespace and the instance."""
    result = _changed(instance, InstanceUpdate(name=name), None, reset_id="")
    if result.changed:
        _write(conn, result, _events(result, by))
        RAISE_GENERATION.run(conn, nodes=[instance.node_id])  # against the lock order, but a deadlock repeats the work


def follow_networks(db: Database, instance: InstanceView) -> InstanceView | None:
    """Give a guest that is about to boot the present gateways and DNS servers. None: nothing has changed."""
    uuid = instance.uuid

    def work(conn: Connection) -> InstanceView | None:
        node_ids = _lock_nodes(conn, uuid)
        allocation.LOCK.all(conn, names=list(instance.request["interfaces"]))
        before, _ = _lock_instance(conn, uuid, node_ids)
        request = _with_present_settings(conn, before.request)
        if request == before.request:
            return None
        SET_REQUEST.run(conn, uuid=uuid, request=to_json(request))
        RAISE_GENERATION.run(conn, nodes=node_ids)
        earlier = interfaces_of(uuid, before.request)
        changed = [interface for interface in interfaces_of(uuid, request) if interface not in earlier]
        if changed:  # otherwise, what is named hides the new values
            payload = {one.network: {"gateways": one.gateways, "dns": one.dns} for one in changed}
            events.record(conn, "instance", uuid, SETTINGS_RENEWED, {"networks": payload}, by=FLEET)
        return instances.get(conn, uuid)

    if "interfaces" not in instance.request or _with_present_settings(db, instance.request) == instance.request:
        return None
    try:
        return db.unit(work)
    except (Rollback, Conflict, NoSuch):  # it is being moved or deleted
        return None


def end_reset(db: Database, uuid: str, reset_id: str) -> None:
    """The guest has got new UEFI variables. A later request for that has another id, and stays."""

    def work(conn: Connection) -> None:
        node_ids = _lock_nodes(conn, uuid)
        before, _ = _lock_instance(conn, uuid, node_ids)
        if before.request.get("variables_reset") == reset_id:
            SET_REQUEST.run(conn, uuid=uuid, request=to_json(without_fields(before.request, {"variables_reset"})))
            RAISE_GENERATION.run(conn, nodes=node_ids)
            events.record(conn, "instance", uuid, VARIABLES_RESET, {}, by=FLEET)

    with suppress(Rollback, Conflict, NoSuch):  # it is being moved or deleted; its next record repeats the call
        db.unit(work)


def _with_present_settings(source: Source, stored: StoredRequest) -> StoredRequest:
    networks = {name: network for name in stored.get("interfaces", ()) if (network := records.on(source, name))}
    before = parse_stored_request(stored)
    after = with_present_settings(before, networks)
    if after.interfaces == before.interfaces:
        return stored
    return {**stored, "interfaces": after.stored()["interfaces"]}


def is_behind(source: Source, instance: InstanceView, record: DomainRecord) -> bool:
    """Whether the domain records something that the ledger has lost."""
    if is_later(record, instance.revision):
        return True
    if not has_stronger_protection(record, protected=instance.protected, protected_by=instance.protected_by):
        return False
    # Any change after a restore gives the ledger the later revision. But only a user ends a protection.
    changed_at = PROTECTION_CHANGED_AT.scalar(source, uuid=instance.uuid)
    return changed_at is None or is_later(record, changed_at)


def take_record(db: Database, uuid: str, record: DomainRecord) -> bool:
    """Catch up with a domain's record. False: the ledger may still be behind, so the record must not be overwritten.

    No constraint is checked, because these updates were accepted once.
    """

    def work(conn: Connection) -> bool:
        before, held = _lock_instance(conn, uuid, _lock_nodes(conn, uuid))
        if not is_behind(conn, before, record):
            return True
        if any(operation.kind in DESTRUCTIVE_KINDS for operation in operations.unfinished(conn, uuid)):
            return False  # its worker recognizes outdated work by the old revision
        takes_all = is_later(record, before.revision)
        taken = _merged(conn, before, record) if takes_all else record
        protector = protector_of(taken.protected_by or before.protected_by, protected=taken.protected)
        after = replace(before, protected=taken.protected, protected_by=protector)
        if takes_all:
            after = replace(after, name=taken.name, request=request_with(before.request, taken))
        result = UpdateResult(before=before, after=after, changed=_differing(before, after))
        _write(conn, result, [Event("instance", uuid, RECORD_TAKEN, _payload(result), "warning", by=FLEET)])
        # Against the lock order, but rare, and a deadlock repeats the work. `address_list` reports a duplicate.
        for address in sorted(addresses.named_in(after.request) - addresses.named_in(before.request)):
            if addresses.hold(conn, uuid, address) is not None:
                MARK_UNLISTED.run(conn, uuid=uuid)
        former_addresses.hold(conn, uuid, before.request, after.request)
        address_dependencies.hold(conn, uuid, after.request)
        if after.cdroms != before.cdroms:
            cdroms.follow_names(conn, uuid, after.cdroms)
        if takes_all:
            disk_ids = None if record.disk_ids is None else to_json(record.disk_ids)
            # Not the present time, because another copy of the domain may be newer still.
            SET_RECORDED.run(conn, uuid=uuid, revision=taken.revision, disk_ids=disk_ids)
        RAISE_GENERATION.run(conn, nodes=[charge.node_id for charge in held])
        return True

    try:
        return db.unit(work)
    except (Rollback, Conflict, NoSuch):  # it is being moved or deleted
        return False


def _merged(conn: Connection, instance: InstanceView, record: DomainRecord) -> DomainRecord:
    since = min(record.revision or 0, REVISION_MAX)
    later_updates = CHANGED_SINCE.scalars(conn, uuid=instance.uuid, since=since)
    changed = {name for names in later_updates for name in json.loads(names)}
    if instance.protected and since > NOW.scalar(conn):  # the clock has stepped back, so no time says which is newer
        changed.add("protected")
    present = replace(record, name=instance.name, request=instance.request)
    present = replace(present, protected=instance.protected, protected_by=instance.protected_by)
    return with_later_updates(record, present, changed)


def _lock_nodes(conn: Connection, uuid: str) -> list[int]:
    node_ids = sorted(charge.node_id for charge in charges.of_instance(conn, uuid))
    for node_id in node_ids:
        node_rows.lock(conn, node_id)
    return node_ids


def _lock_instance(conn: Connection, uuid: str, node_ids: list[int]) -> tuple[InstanceView, list[Charge]]:
    charges.lock(conn, uuid)
    LOCK.first(conn, uuid=uuid)
    held = charges.of_instance(conn, uuid)
    if sorted(charge.node_id for charge in held) != node_ids:
        raise Rollback(Outdated("charge"))
    instance = instances.get(conn, uuid)
    if instance is None or instance.state is InstanceState.DELETED:
        raise NoSuch("instance")
    if instance.state is InstanceState.DELETING:
        raise Conflict("the instance is being deleted", state=str(instance.state))
    return instance, held


def _require_no_rebuild(conn: Connection, instance: InstanceView) -> None:
    """Its worker may have begun, so protection could not keep its promise. A later rebuild finds the new revision."""
    for operation in operations.unfinished(conn, instance.uuid):
        if operation.kind is OperationKind.REMOVE_DISK and operation.step == CHANGING_STEP:
            problem = "a disk of the instance is being deleted; wait for that, then protect it"
            raise Conflict(problem, state=str(instance.state), operation=operation.uuid)
        method = EvacuationParams.of(operation.params).method if operation.kind is OperationKind.EVACUATE else None
        if method == EvacuationMethod.REBUILD:
            problem = "an evacuation is rebuilding the instance without its data"
        elif method == EvacuationMethod.RESTORE or operation.kind is OperationKind.RESTORE:
            problem = "the instance's disk is being replaced with a snapshot"
        else:
            continue
        remedy = f"have the admin stop that with `fleet operation cancel {operation.uuid}`, then protect it"
        raise Conflict(f"{problem}; {remedy}", state=str(instance.state), operation=operation.uuid)


def _changed(
    before: InstanceView,
    wanted: InstanceUpdate,
    interfaces: StoredRequest | None,
    reset_id: str,
    *,
    may_waive: bool = False,
) -> UpdateResult:
    request = wanted.applied_to(before.request, reset_id)
    if interfaces is not None:
        request = without_fields(request, STORED_FIELDS)
        request |= interfaces
    after = replace(before, name=wanted.name or before.name, request=request)
    if "protected" in wanted.model_fields_set:
        after = _with_protection(after, protected=wanted.protected, may_waive=may_waive)
    changed = _differing(before, after)
    return UpdateResult(before=before, after=after if changed else before, changed=changed)


def _with_protection(instance: InstanceView, *, protected: bool, may_waive: bool) -> InstanceView:
    """The admin takes over an owner's protection, but an owner never the admin's."""
    if instance.protected and instance.protected_by is not Protector.OWNER and not may_waive:
        if protected:
            return instance
        detail = f"the admin has protected instance {instance.name}, so only the admin can lift that"
        raise Forbidden(detail, permission=Permission.WAIVE_SAFEGUARDS)
    protector = Protector.ADMIN if may_waive else Protector.OWNER
    return replace(instance, protected=protected, protected_by=protector if protected else None)


def _differing(before: InstanceView, after: InstanceView) -> list[str]:
    old = _values(before)
    if before.protected != after.protected:  # the holder then goes without saying
        old = {**old, "protected_by": after.protected_by}
    as_text = partial(json.dumps, sort_keys=True)  # to Python, 1 equals True
    return [name for name, value in _values(after).items() if as_text(value) != as_text(old[name])]


def _values(instance: InstanceView) -> Mapping[str, Any]:
    return {
        "name": instance.name,
        "protected": instance.protected,
        "protected_by": instance.protected_by,
        **changeable_values(instance.request),
    }


def _shown(instance: InstanceView) -> Values:
    return {"name": instance.name, "protected": instance.protected, **shown_values(instance.request)}


def _checked(conn: Connection, result: UpdateResult, node_id: int, *, with_rules: bool) -> UpdateResult:
    before = result.before
    after = result.after
    own_breaks = _own_breaks(conn, before, after, node_id, with_rules=with_rules)
    if "tags" not in result.changed:
        return replace(result, own_breaks=own_breaks)
    change = Change(
        uuid=after.uuid,
        namespace=after.namespace,
        node_id=node_id,
        tags=after.tags,
        before=watches.get(conn, after.uuid),
        with_rules=with_rules,
    )
    neighbour_breaks = locked_neighbours.newly_broken(conn, change, lock=True)
    return replace(result, own_breaks=own_breaks, neighbour_breaks=neighbour_breaks)


def _own_breaks(
    conn: Connection, before: InstanceView, after: InstanceView, node_id: int, *, with_rules: bool
) -> list[str]:
    """Constraints never look at the instance's own tags, so only a constraint that is new can newly fail."""
    broken = []
    if after.pin and after.pin not in {before.pin, node_rows.name_of(conn, node_id)}:
        broken.append(pin_constraint(after.pin))
    ignored = () if with_rules else ("placement_rules",)
    old = Constraints.of(parse_stored_request(before.request), ignored) or Constraints()
    new = Constraints.of(parse_stored_request(after.request), ignored) or Constraints()
    if new == old:
        return broken
    old_conditions = [(clause.condition, clause.forbids) for clause in old.clauses]
    kept = {clause.name for clause in new.clauses if (clause.condition, clause.forbids) in old_conditions}
    new = replace(new, labels=tuple(label for label in new.labels if label not in old.labels), region="", arch="")
    violations = locked_rules.violations(conn, new, uuid=after.uuid, namespace=after.namespace, node_id=node_id)
    return broken + [name for name in violations if name not in kept]


def _write(conn: Connection, result: UpdateResult, new_events: Sequence[Event]) -> None:
    after = result.after
    batch = Batch(conn)
    protection = {"protected": after.protected, "protected_by": after.protected_by}
    WRITE.into(batch, protection, uuid=after.uuid, name=after.name, request=to_json(after.request))
    if "name" in result.changed:
        former_names.KEEP.into(
            batch, uuid=after.uuid, namespace=after.namespace, name=result.before.name, is_last=False
        )
    if "tags" in result.changed:
        DELETE_TAGS.into(batch, uuid=after.uuid)
        for tag, value in after.tags.items():
            instances.INSERT_TAG.into(batch, uuid=after.uuid, tag=tag, value=value)
    if any(name in result.changed for name in SCHEDULE_FIELDS):
        every_seconds = after.request.get("snapshot_every_seconds", 0)
        snapshot_schedules.change(batch, after.uuid, every_seconds, after.request.get("snapshot_keep", 0))
    if "snapshot_policy" in result.changed and "snapshot_policy" in after.request:  # it is stored only if it is off
        snapshot_schedules.leave_policy(batch, after.uuid)
    if "snapshot_policy" in result.changed:
        unsaved_guests.END_WAIVER.into(batch, uuid=after.uuid)
    for event in new_events:
        event.write(batch)
    batch.send()
    if not {"placement_rules", "affinity"}.isdisjoint(result.changed):
        watches.relist(conn, [after.uuid])


def _payload(result: UpdateResult) -> dict[str, Any]:
    old = _values(result.before)
    new = _values(result.after)
    # Metadata and notes can be large, and are the user's own business. The id of a reset tells a reader nothing.
    shown = [name for name in result.changed if name not in {"metadata", "notes", "variables_reset"}]
    return {
        "changed": result.changed,
        "before": {name: old[name] for name in shown},
        "after": {name: new[name] for name in shown},
    }


def _events(result: UpdateResult, by: Actor) -> list[Event]:
    uuid = result.after.uuid
    new = _values(result.after)
    found = [Event("instance", uuid, UPDATED, _payload(result), by=by)]
    if "affinity" in result.changed and new["affinity"]:
        affinity = parse_affinity(new["affinity"])
        if affinity.deprecated:
            found.append(Event("instance", uuid, DEPRECATED_EVENT, affinity.deprecation(), "warning", by=by))
    if result.own_breaks:
        found.append(Event("instance", uuid, FORCED, {"rules": result.own_breaks}, "warning", by=by))
    return found + locked_neighbours.events_of(uuid, result.after.name, result.neighbour_breaks, by)
