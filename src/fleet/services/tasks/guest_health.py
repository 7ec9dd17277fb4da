"""Whether a guest that should run does. The ledger learns of a death only after minutes, so its node must confirm."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from fleet.ledger.records import instances, operations
from fleet.ledger.records.events import unrequested_stop
from fleet.ledger.records.instances import InstanceView
from fleet.model.domains.domain import Domain, DomainState
from fleet.model.lifecycle import SLEEPING, InstanceState, OperationKind, OperationState
from fleet.model.operations.operation import OperationView
from fleet.names import qualified
from fleet.services.base.context import Context
from fleet.services.operations.node.node_queries import domains_if_answering

OPERATIONS_READ: Final = 50
_BOOTING: Final = frozenset(map(OperationKind, ("create", "fork", "start", "reboot", "evacuate")))
_POWER: Final = _BOOTING | {OperationKind.STOP, OperationKind.SLEEP}
_UNPLACED: Final = frozenset({InstanceState.PENDING, InstanceState.DELETING, InstanceState.DELETED})


@dataclass(frozen=True, slots=True)
class Down:
    why: str  # continues a sentence that begins with the instance
    may_pass: bool = False  # soon, and without an operator's help


@dataclass(frozen=True, slots=True)
class GuestHistory:
    instance: InstanceView
    operations: Sequence[OperationView]  # the latest, newest first

    @property
    def name(self) -> str:
        return qualified(self.instance.namespace, self.instance.name)

    @property
    def last_power_change(self) -> OperationView | None:
        return next((operation for operation in self.operations if operation.kind in _POWER), None)

    @property
    def failure(self) -> str | None:
        """The error that keeps a stopped guest off. A start can fail without leaving an error in its instance."""
        last = self.last_power_change
        if self.instance.error or last is None or last.kind not in _BOOTING or last.state is not OperationState.FAILED:
            return self.instance.error
        return last.error if self.instance.updated_at_us <= (last.finished_at or 0) else None

    def boots_after(self, at_us: int) -> list[int]:
        """Return when each later boot finished."""
        done = [operation for operation in self.operations if operation.state is OperationState.DONE]
        boots = [operation.finished_at or 0 for operation in done if operation.kind in _BOOTING]
        return [booted_at_us for booted_at_us in boots if booted_at_us > at_us]

    def unfinished(self, *kinds: OperationKind) -> list[OperationView]:
        return [operation for operation in self.operations if operation.kind in kinds and operation.finished_at is None]


class GuestHealth:
    """Reads each guest and asks each node once, so it serves one decision only."""

    def __init__(self, ctx: Context, *, asks_nodes: bool = True) -> None:
        self._ctx = ctx
        self._asks_nodes = asks_nodes
        self._guests: dict[str, GuestHistory | None] = {}
        self._domains: dict[int, list[Domain] | None] = {}

    def read(self, uuid: str) -> GuestHistory | None:
        """None: the instance has never had a node, or its owner has deleted it."""
        if uuid not in self._guests:
            latest = operations.listing(self._ctx.database, OPERATIONS_READ, instance=uuid)
            instance = instances.get(self._ctx.database, uuid)  # read second, to see the result of what has just ended
            self._guests[uuid] = (
                GuestHistory(instance, latest) if instance and instance.state not in _UNPLACED else None
            )
        return self._guests[uuid]

    def down(self, guest: GuestHistory) -> Down | None:
        """None: it runs, sleeps, or is off on request."""
        instance = guest.instance
        if instance.state is InstanceState.LOST:
            if instance.lost_from == InstanceState.STOPPED:
                return self._off_without_request(instance)
            is_coming = bool(guest.unfinished(OperationKind.EVACUATE))
            return None if instance.lost_from == SLEEPING else Down("was lost with its node", may_pass=is_coming)
        if instance.is_in_rescue:
            return Down("is in a rescue")
        is_starting = instance.state is InstanceState.CREATING or bool(guest.unfinished(*_BOOTING))
        if instance.node_missing and (is_starting or instance.state is InstanceState.RUNNING):
            return Down("has a node that is missing")
        if is_starting:
            return Down("is starting", may_pass=True)
        if instance.state is InstanceState.ERROR:
            return Down("is in state error") if instance.node else None
        if instance.state is InstanceState.STOPPED:
            return Down(f"does not run ({guest.failure})") if guest.failure else self._off_without_request(instance)
        if instance.pause_reason or instance.panicked:
            return Down("has panicked" if instance.panicked else "is paused")
        return self._ask_node(guest) if self._asks_nodes and not instance.external else None

    def _off_without_request(self, instance: InstanceView) -> Down | None:
        cause = None if instance.sleeping else unrequested_stop(self._ctx.database, instance.uuid)
        return Down(f"does not run ({cause})") if cause else None

    def _ask_node(self, guest: GuestHistory) -> Down | None:
        node_id = guest.instance.node_id
        assert node_id is not None
        if node_id not in self._domains:
            self._domains[node_id] = domains_if_answering(self._ctx, node_id)
        domains = self._domains[node_id]
        if domains is None:
            return Down("has a node that does not answer", may_pass=True)
        runs = any(domain.uuid == guest.instance.uuid and domain.state is DomainState.RUNNING for domain in domains)
        return None if runs else Down("does not run, as its node reports", may_pass=True)
