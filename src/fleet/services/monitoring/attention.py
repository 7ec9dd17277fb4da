"""The facts that need attention now, for the admin or for one namespace. `services/conditions` puts them into words."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal

from fleet.ledger.backup import history as backup_history
from fleet.ledger.checks import duplicate_addresses, troubles
from fleet.ledger.checks.duplicate_addresses import DuplicateAddress
from fleet.ledger.checks.halted_guests import HaltedGuest
from fleet.ledger.checks.troubles import BrokenNetwork, BrokenNode, NamedInstance, UndeletablePool
from fleet.ledger.db.database import Database
from fleet.ledger.db.excerpt import Excerpt
from fleet.ledger.nodes.loads import PressedNode
from fleet.ledger.nodes.surveys import NodeInQuestion
from fleet.ledger.records import instances, operations
from fleet.ledger.records.control_plane import summaries
from fleet.ledger.records.snapshots import snapshot_schedules
from fleet.ledger.records.snapshots.snapshot_schedules import LateInstance
from fleet.model.access.reach import Reach
from fleet.model.conditions.condition import CASES_MAX
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import OperationView
from fleet.model.operations.operation_params import RestoreParams
from fleet.services.disk_snapshots import remedies, sharing
from fleet.services.monitoring import (
    exceeded_limits,
    expiring,
    guest_troubles,
    maintenance_troubles,
    node_troubles,
    rule_check,
)
from fleet.services.monitoring.exceeded_limits import ExceededLimit
from fleet.services.monitoring.expiring import Expiry
from fleet.services.monitoring.maintenance_troubles import MaintenanceTrouble
from fleet.services.monitoring.node_troubles import NodeTroubles
from fleet.services.operations.kinds import KINDS

BACKUP_OVERDUE_SECONDS: Final = 2 * 86_400
RECONCILER_SILENT_SECONDS: Final = 120  # it stores the sums of the nodes every few seconds

Unknown = Literal["missing_nodes", "failed_operations", "broken_rules", "halted_guests"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    uuid: str
    kind: OperationKind
    instance_uuid: str
    instance_name: str | None
    namespace: str
    error: str | None
    finished_at: int | None
    instead_of_retry: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Attention:
    broken_nodes: Excerpt[BrokenNode]
    broken_networks: Excerpt[BrokenNetwork]
    nodes_in_question: Excerpt[NodeInQuestion]
    undeletable_leftovers: Excerpt[UndeletablePool]
    pressed_nodes: Excerpt[PressedNode]
    instances_on_missing_nodes: Excerpt[NamedInstance]
    halted_guests: Excerpt[HaltedGuest]
    maintenance: MaintenanceTrouble | None
    own_failures: Excerpt[Failure]  # those of operations that fleet began by itself
    requested_failures: Excerpt[Failure]  # the others
    exceeded_limits: Excerpt[ExceededLimit]
    duplicate_addresses: Excerpt[DuplicateAddress]
    broken_rules: int | None
    overdue_snapshots: Excerpt[LateInstance]
    seconds_without_backup: float | None
    expiring: Excerpt[Expiry]
    is_reconciler_silent: bool
    unknown: Sequence[Unknown]


def read(db: Database, reach: Reach | None, served_certificate: Expiry | None = None) -> Attention:
    """The admin has no `reach`. A tenant learns nothing about nodes but that its own instances lack theirs.

    The rules and limits of a namespace concern all its guests, so a reach with a tag has neither.
    """
    is_admin = reach is None
    namespace = reach.namespace if reach else None
    has_tag = reach is not None and reach.tag is not None
    sums = summaries.get(db, summaries.Subject.NODES)
    is_reconciler_silent = sums is None or sums.age_seconds > RECONCILER_SILENT_SECONDS
    broken_rules: int | None = 0
    if not has_tag:
        broken_rules = None if is_reconciler_silent else rule_check.last_count(db, namespace)
    guests = None if is_reconciler_silent else guest_troubles.stored(db)
    failures = troubles.failures(db, reach)
    unknown: list[Unknown] = []
    if is_reconciler_silent:  # only the reconciler marks a node as missing
        unknown.append("missing_nodes")
    if not failures.is_complete:
        unknown.append("failed_operations")
    if broken_rules is None:
        unknown.append("broken_rules")
    if guests is None:
        unknown.append("halted_guests")
    nodes = NodeTroubles()
    stranded: Excerpt[NamedInstance] = Excerpt()
    stored_nodes = node_troubles.stored(db)
    if reach is None:
        nodes = stored_nodes or node_troubles.find(db)
    elif stored_nodes is None or stored_nodes.broken.total:
        stranded = troubles.on_missing_nodes(db, reach, CASES_MAX)
    duplicates = duplicate_addresses.known(db) if is_admin else []
    overdue_snapshots = snapshot_schedules.most_overdue(db, reach, CASES_MAX)
    if is_admin and overdue_snapshots.total and sharing.why_no_store(db):  # one condition stands for them all
        overdue_snapshots = Excerpt()
    own = [uuid for uuid in failures.uuids if uuid in failures.own]
    requested = [uuid for uuid in failures.uuids if uuid not in failures.own]
    described = _described(db, [*own[:CASES_MAX], *requested[:CASES_MAX]], reach)

    def excerpt_of(uuids: Sequence[str]) -> Excerpt[Failure]:
        return Excerpt([described[uuid] for uuid in uuids[:CASES_MAX] if uuid in described], len(uuids))

    return Attention(
        broken_nodes=nodes.broken,
        broken_networks=nodes.networks,
        nodes_in_question=nodes.in_question,
        undeletable_leftovers=nodes.undeletable,
        pressed_nodes=nodes.pressed,
        instances_on_missing_nodes=stranded,
        halted_guests=guests.seen_by(db, reach) if guests else Excerpt(),
        maintenance=maintenance_troubles.find(db) if is_admin else None,
        own_failures=excerpt_of(own),
        requested_failures=excerpt_of(requested),
        exceeded_limits=Excerpt() if has_tag else exceeded_limits.read(db, namespace),
        duplicate_addresses=Excerpt(duplicates[:CASES_MAX], len(duplicates)),
        broken_rules=broken_rules,
        overdue_snapshots=overdue_snapshots,
        seconds_without_backup=_overdue_backup_seconds(db) if is_admin else None,
        expiring=expiring.read(db, served_certificate) if is_admin else Excerpt(),
        is_reconciler_silent=is_reconciler_silent,
        unknown=unknown,
    )


def _described(db: Database, uuids: Sequence[str], reach: Reach | None) -> dict[str, Failure]:
    failed = operations.among(db, uuids)
    names = instances.names_by_uuid(db, {operation.instance_uuid for operation in failed})
    return {
        operation.uuid: Failure(
            uuid=operation.uuid,
            kind=operation.requested_kind,
            instance_uuid=operation.instance_uuid,
            instance_name=names.get(operation.instance_uuid),
            namespace=operation.namespace,
            error=operation.error,
            finished_at=operation.finished_at,
            instead_of_retry=_instead_of_retry(db, operation, reach),
        )
        for operation in failed
    }


def _instead_of_retry(db: Database, operation: OperationView, reach: Reach | None) -> str | None:
    usual = KINDS[operation.requested_kind].instead_of_retry
    if operation.requested_kind is not OperationKind.RESTORE:
        return usual
    snapshot_uuid = RestoreParams.of(operation.params).snapshot
    if reach is not None and reach.tag is not None:  # the snapshot may be of another guest
        return usual
    return remedies.after_failed_restore(db, snapshot_uuid, is_admin=reach is None) or usual


def _overdue_backup_seconds(db: Database) -> float | None:
    seconds = backup_history.seconds_without_backup(db)
    return seconds if seconds is not None and seconds > BACKUP_OVERDUE_SECONDS else None
