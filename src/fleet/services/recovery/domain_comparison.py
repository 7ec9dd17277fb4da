"""A worker compares its nodes' domains with the ledger, corrects what is certain and reports the rest.

It changes only the ledger, never a domain. Every correction requires that the instance is unchanged since it was read,
so an operation that begins in the meantime voids the correction.
"""

import threading
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from fleet.hypervisor.contract import Hypervisor
from fleet.ledger.checks import observed_domains
from fleet.ledger.checks.observed_domains import ComparedNode, ExpectedInstance
from fleet.ledger.db.database import Database
from fleet.ledger.plan import AddCharge, Plan, ReleaseCharges, SettleCharge
from fleet.ledger.records import instances
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange
from fleet.model.domain import Domain, DomainState
from fleet.model.errors import FleetError
from fleet.model.lifecycle import InstanceState
from fleet.model.node import NodeState
from fleet.model.request import PlacementRequest
from fleet.services.context import Context, NodeAccess
from fleet.services.instances.node_queries import ask_domains
from fleet.services.instances.operation_requests import submit
from fleet.telemetry import get_logger, logged_errors

INTERVAL_SECONDS: Final = 180.0
RETRY_SECONDS: Final = 15.0
DIFFERS: Final = "domain differs from the ledger"
FOUND: Final = "domain found on a node"
ABSENT: Final = "charge released: the node has no such domain"

_log = get_logger(__name__)


class DifferenceKind(StrEnum):
    NO_DOMAIN = "no_domain"
    NO_CHARGE = "no_charge"
    CHARGED_ELSEWHERE = "charged_elsewhere"
    UNSETTLED = "unsettled"
    FOREIGN = "foreign"  # not an error: fleet does not manage the domain


@dataclass(frozen=True, slots=True)
class DomainDifference:
    kind: DifferenceKind
    node: ComparedNode
    uuid: str
    name: str
    domain: Domain | None  # None: the node has no such domain
    entry: ExpectedInstance | None  # None: the ledger has no such instance


def differences(
    db: Database, node: ComparedNode, list_domains: Callable[[], Sequence[Domain]]
) -> list[DomainDifference]:
    """Return how a node differs from the ledger; change nothing.

    A difference counts only if the node shows it both before and after the ledger is read. Otherwise an operation that
    ended or began in between would look like one.
    """
    before = {domain.uuid: domain for domain in list_domains()}
    entries = observed_domains.entries(db, node.node_id, before) if before or node.is_charged else {}
    kinds = {
        uuid: kind for uuid in sorted({*before, *entries}) if (kind := _kind(node, before.get(uuid), entries.get(uuid)))
    }
    after = {domain.uuid: domain for domain in list_domains()} if kinds else {}
    return [
        DomainDifference(kind, node, uuid, (entries.get(uuid) or after[uuid]).name, after.get(uuid), entries.get(uuid))
        for uuid, kind in kinds.items()
        if _kind(node, after.get(uuid), entries.get(uuid)) is kind
    ]


def _kind(node: ComparedNode, domain: Domain | None, entry: ExpectedInstance | None) -> DifferenceKind | None:
    if entry is not None and entry.is_exempt:
        return None
    if entry is not None and entry.charged_node == node.node_id:
        if domain is None:
            return DifferenceKind.NO_DOMAIN
        return DifferenceKind.UNSETTLED if domain.owned and entry.state is InstanceState.ERROR else None
    if domain is None:
        return None
    if not domain.owned:
        return DifferenceKind.FOREIGN
    return DifferenceKind.NO_CHARGE if entry is None or entry.charged_node is None else DifferenceKind.CHARGED_ELSEWHERE


def state_of(domain: Domain) -> InstanceState:
    return InstanceState.RUNNING if domain.state.holds_capacity else InstanceState.STOPPED


def charge_for(ctx: NodeAccess, node_id: int, domain: Domain, namespace: str, request: PlacementRequest) -> AddCharge:
    return AddCharge(
        instance_uuid=domain.uuid,
        namespace=namespace,
        node_id=node_id,
        amounts=request.amounts(ctx.configuration().instance_overhead_mb),
        gpus=request.gpu_request,
        gpu_uuids=domain.gpu_uuids,
        sleepy=request.is_sleepy,
        settled=True,
    )


def record_present(ctx: NodeAccess, node: ComparedNode, entry: ExpectedInstance, domain: Domain, by: str = "") -> bool:
    """Record that an instance's domain is on this node. False: the instance changed in the meantime."""
    instance = instances.get(ctx.database, entry.uuid)
    if instance is None:
        return False
    state = None if entry.state is InstanceState.DELETING else state_of(domain)
    payload = {"node": node.name, "previous_node": instance.node, "previous_state": str(entry.state)}
    rows = Plan(
        changes=(replace(_as_read(entry), to_state=state),), events=_events(node, entry.uuid, FOUND, payload, by)
    )
    if entry.charged_node == node.node_id:
        return submit(ctx, replace(rows, charge=SettleCharge(entry.uuid)))
    size = {"cpus": instance.cpus, "memory_mb": instance.memory_mb, "disk_gb": instance.disk_gb}
    request = PlacementRequest.model_validate({**instance.request, **size})
    charge = charge_for(ctx, node.node_id, domain, instance.namespace, request)
    return observed_domains.record(ctx.database, charge, rows)


def record_absent(ctx: NodeAccess, node: ComparedNode, entry: ExpectedInstance, by: str = "") -> bool:
    """Release the charge of an instance without a domain. False: the instance changed in the meantime."""
    change = _as_read(entry)
    if entry.state is InstanceState.DELETING:
        change = replace(change, to_state=InstanceState.DELETED)
    elif entry.state is not InstanceState.ERROR:
        error = f"its domain is gone from node {node.name}"
        change = replace(change, to_state=InstanceState.ERROR, error=error, guest={})
    events = _events(node, entry.uuid, ABSENT, {"node": node.name}, by)
    return submit(ctx, Plan(charge=ReleaseCharges(entry.uuid, {}), changes=(change,), events=events))


def _as_read(entry: ExpectedInstance) -> InstanceChange:
    return InstanceChange(uuid=entry.uuid, states={entry.state}, as_of_us=entry.updated_at_us)


def _events(
    node: ComparedNode, uuid: str, message: str, payload: Mapping[str, object], by: str = ""
) -> tuple[Event, ...]:
    return (
        Event("instance", uuid, message, payload, "warning", by),
        Event("node", node.name, message, {**payload, "instance": uuid}, "warning", by),
    )


@dataclass(frozen=True, slots=True)
class Comparison:
    ctx: Context
    drivers: Callable[[str], Hypervisor]
    served: Callable[[], Collection[int]]  # the ids of the worker's nodes

    def run(self, stop: threading.Event) -> None:
        """Compare each node at once and then every few minutes, until `stop` is set."""
        # A node that is registered again keeps its id, but has lost its charges and is due at once.
        due: dict[tuple[int, int], float] = {}
        while not stop.is_set():
            now = self.ctx.elapsed()
            with logged_errors(_log, "domains.not_compared", "domains.comparison_broke"):
                served = observed_domains.nodes(self.ctx.database, set(self.served()))
                keys = {node.node_id: (node.node_id, node.registered_at_us) for node in served}
                for node_id in self.compare({node_id for node_id, key in keys.items() if due.get(key, now) <= now}):
                    due[keys[node_id]] = self.ctx.elapsed() + INTERVAL_SECONDS
            stop.wait(RETRY_SECONDS)

    def compare(self, node_ids: Collection[int]) -> list[int]:
        """Compare these nodes once, and return those that could be compared."""
        done = []
        for node in observed_domains.nodes(self.ctx.database, node_ids) if node_ids else ():
            with logged_errors(_log, "domains.not_compared", "domains.comparison_broke", node=node.name):
                self._compare(node)
                done.append(node.node_id)
        return done

    def _compare(self, node: ComparedNode) -> None:
        remaining: dict[str, str] = {}
        events: list[Event] = []
        for found in differences(self.ctx.database, node, self.drivers(node.name).domains):
            try:
                if found.kind is DifferenceKind.FOREIGN or self._correct(found):
                    continue
            except (FleetError, ValueError) as error:
                _log.warning("domain.not_corrected", node=node.name, instance_id=found.uuid, reason=str(error))
            remaining[found.uuid] = found.kind
            if node.reported.get(found.uuid) != found.kind:
                payload = {"node": node.name, "difference": found.kind, "name": found.name}
                events += _events(node, found.uuid, DIFFERS, payload)
        if remaining != node.reported:
            observed_domains.report(self.ctx.database, node.node_id, remaining, events)

    def _correct(self, found: DomainDifference) -> bool:
        """Correct the ledger if the right value is certain, and return whether that happened."""
        node, entry, domain = found.node, found.entry, found.domain
        if entry is None or entry.state is InstanceState.DELETED:
            return False
        if domain is None:
            # A guest that was moved by hand keeps its charge for one interval, in which its new node finds it.
            is_due = entry.is_draft or node.reported.get(found.uuid) == found.kind
            return is_due and not entry.predates_worker and record_absent(self.ctx, node, entry)
        if entry.charged_node not in {None, node.node_id} and not self._has_left(entry, domain):
            return False
        return record_present(self.ctx, node, entry, domain)

    def _has_left(self, entry: ExpectedInstance, here: Domain) -> bool:
        """Whether the guest has left the node that it is charged to; a second copy must not take the charge."""
        assert entry.charged_node is not None
        (source,) = observed_domains.nodes(self.ctx.database, [entry.charged_node])
        runs_here = here.state is DomainState.RUNNING
        try:
            is_local = source.node_id in self.served()
            domains = (
                self.drivers(source.name).domains() if is_local else ask_domains(self.ctx, source.node_id, source.name)
            )
        except FleetError:
            return runs_here and source.state == NodeState.MISSING
        there = next((domain for domain in domains if domain.uuid == here.uuid), None)
        # `virsh migrate` leaves the definition on the source by default.
        return there is None or (runs_here and there.state is DomainState.SHUT_OFF)
