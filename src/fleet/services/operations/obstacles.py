"""What can keep an operation from an instance. The table in `kinds.py` says which obstacles refuse which kind."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, IntEnum, auto
from functools import cached_property
from typing import Final, NamedTuple

from fleet.ledger import takeovers
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.queue import migration
from fleet.ledger.records.task_state import maintenance_guests
from fleet.model.errors import Busy, Conflict, FleetError, InstanceProtected, InvalidRequest, NeedsStop
from fleet.model.instances.protection import way_to_lift
from fleet.model.lifecycle import InstanceState, OperationKind, Origin
from fleet.model.nodes.features import Feature
from fleet.model.nodes.node import Scheduling
from fleet.model.operations.operation import OperationView
from fleet.model.storage.disk_change import CHANGE_KINDS, DiskChange
from fleet.model.tasks.maintenance import NODE_IN_MAINTENANCE
from fleet.services.base.features import feature_refusal
from fleet.services.operations.moves import hardware_moves

_CHANGE_POWER: Final = frozenset(map(OperationKind, ("create", "fork", "start", "reboot", "stop", "sleep")))


class Obstacle(Enum):
    EXTERNAL = auto()
    ADOPTED = auto()
    NO_DISK = auto()
    UNKNOWN_IMAGE = auto()  # the ledger has only the name of its image
    LOST_IMAGE = auto()  # likewise, because the ledger was rebuilt
    PASSTHROUGH = auto()  # it has GPUs or other PCI devices
    RESCUE = auto()  # from the request until the temporary disk is removed
    RESCUE_SYSTEM = auto()  # it is not paused, and no stop is queued
    PROTECTED = auto()
    SLEEPING = auto()
    PAUSED = auto()
    OFF = auto()  # it is stopped, or will be at the end of its queue
    REPLACED = auto()  # it is adopted, and an import has made its successor
    ORIGINAL_RUNS = auto()  # it is that successor, and virsh has started the adopted guest
    PASSTHROUGH_IN_USE = auto()
    MAINTENANCE = auto()  # its guest must stay off
    DRAIN = auto()
    MIGRATION = auto()
    DISK_MOVE = auto()  # its record of the move can outlast the operation, as after a crash
    UNCONFIRMED_DISKS = auto()


class When(IntEnum):
    """For which time a caller asks. Each value includes the checks of the values before it."""

    EVER = auto()  # as a schedule does: only what the instance is counts
    SOON = auto()  # for a plan, or for a request that may need no new operation: its state counts too
    NOW = auto()  # for a new operation: so do its queue, and the work that is under way


@dataclass(frozen=True, slots=True, kw_only=True)
class Accepts:
    verb: str  # completes "the instance cannot ..."
    states: frozenset[InstanceState]
    refused_by: frozenset[Obstacle]
    feature: Feature | None = None  # that the host of the instance's node needs


@dataclass(frozen=True)
class Situation:
    """An instance as a request finds it. Its other facts are read only if an obstacle needs them."""

    db: Database
    instance: InstanceView
    queue: Sequence[OperationView] = ()
    forced: bool = False  # a stop or a reboot would not ask the guest, and so overtakes a part of the queue

    @cached_property
    def node(self) -> NodeView | None:
        return node_registry.get(self.db, self.instance.node) if self.instance.node else None

    @cached_property
    def must_stay_off(self) -> bool:
        return maintenance_guests.must_stay_off(self.db, self.instance.uuid, self.instance.node)

    @cached_property
    def is_moving(self) -> bool:
        return migration.reservation(self.db, self.instance.uuid) is not None

    def last_power_change(self, wanted: OperationKind) -> OperationView | None:
        """An instance whose restart waits counts as stopped, except for a stop, which must end that restart."""
        for earlier in reversed(self.queue):
            if earlier.kind in _CHANGE_POWER and (wanted is OperationKind.STOP or not earlier.is_restart):
                return earlier
        return None

    def ends_stopped(self, wanted: OperationKind) -> bool:
        """Whether the guest is off when a start, stop or reboot gets its turn."""
        last = self.last_power_change(wanted)
        if last is None:
            return self.instance.is_off and self.instance.rescue is None
        gives_way = self.forced and wanted is OperationKind.REBOOT and not last.forced
        return last.kind is OperationKind.STOP and not gives_way


def require_machine(instance: InstanceView) -> None:
    """For what is no operation, such as the console."""
    if instance.external:
        raise _is_external(instance)


def unconfirmed_problem(instance: InstanceView, queue: Sequence[OperationView]) -> str | None:
    """Return why the instance's disks cannot be copied. A disk that an open operation changes is no reason."""
    if any(operation.kind is OperationKind.RESTORE for operation in queue):
        return None
    changing = {DiskChange.of(operation.params).disk.name for operation in queue if operation.kind in CHANGE_KINDS}
    names = ", ".join(name for name in instance.unconfirmed_disks if name not in changing)
    if not names:
        return None
    return f"a change of disk {names} ended without a report; wait until the instance's node has repaired it"


def missing_feature(situation: Situation, accepts: Accepts) -> FleetError | None:
    return None if accepts.feature is None else feature_refusal(situation.node, accepts.feature)


def wrong_state(situation: Situation, accepts: Accepts) -> FleetError | None:
    instance = situation.instance
    if instance.state in accepts.states:
        return None
    states = " or ".join(state for state in (InstanceState.RUNNING, InstanceState.STOPPED) if state in accepts.states)
    problem = f"the instance is in state {instance.shown_state}; only a {states} one can {accepts.verb}"
    if instance.state is InstanceState.RUNNING:
        problem += f": `fleet instance stop {situation.instance.uuid} --wait`"
    return Conflict(problem, state=str(instance.shown_state))


def _is_external(instance: InstanceView) -> Conflict:
    problem = "the instance is external: fleet only reserves its capacity, so it can only be resized or deleted"
    return Conflict(problem, state=str(instance.state))


def _external(situation: Situation, _accepts: Accepts) -> FleetError | None:
    return _is_external(situation.instance) if situation.instance.external else None


def _adopted(situation: Situation, accepts: Accepts) -> FleetError | None:
    if situation.instance.origin is not Origin.ADOPTED:
        return None
    problem = "fleet does not manage the definition or the disks of an adopted guest"
    return Conflict(f"{problem}, so it can {accepts.verb} only with virsh")


def _no_disk(situation: Situation, _accepts: Accepts) -> FleetError | None:
    if situation.instance.disk_gb:
        return None
    return Conflict("the instance has no disk to copy or replace: its disk_gb is 0")


def _lacks_image(situation: Situation) -> bool:
    """A simulated node reports no worker, and needs no image."""
    if not situation.instance.image or situation.instance.image_id:
        return False
    return situation.node is not None and situation.node.worker is not None


def _unknown_image(situation: Situation, accepts: Accepts) -> FleetError | None:
    if not _lacks_image(situation):
        return None
    return Conflict(f"the instance has no record of its image {situation.instance.image}, so it cannot {accepts.verb}")


def _lost_image(situation: Situation, accepts: Accepts) -> FleetError | None:
    instance = situation.instance
    if instance.origin is not Origin.REBUILT or not _lacks_image(situation):
        return None
    return Conflict(f"the ledger was rebuilt without image {instance.image}, so the instance cannot {accepts.verb}")


def _passthrough(situation: Situation, accepts: Accepts) -> FleetError | None:
    if situation.instance.request.get("gpus"):
        problem = f"an instance with GPUs cannot {accepts.verb}"
        return InvalidRequest(problem, errors=[{"field": "gpus", "message": problem}])
    names = ", ".join(hardware_moves.device_names(situation.db, situation.instance))
    if not names:
        return None
    return Conflict(f"an instance with devices ({names}) cannot {accepts.verb}; create one from a snapshot")


def _rescue(situation: Situation, _accepts: Accepts) -> FleetError | None:
    if situation.instance.rescue is None:
        return None
    if situation.instance.is_in_rescue:
        return Busy(f"the instance is in a rescue; `fleet instance stop {situation.instance.uuid}` ends it")
    return Busy("the instance's rescue is ending; wait until its node has removed the temporary disk")


def _rescue_system(situation: Situation, accepts: Accepts) -> FleetError | None:
    """A start may resume a paused rescue system, or follow its stop."""
    is_stopping = any(earlier.kind in {OperationKind.STOP, OperationKind.END_RESCUE} for earlier in situation.queue)
    if not situation.instance.is_in_rescue or situation.instance.pause_reason or is_stopping:
        return None
    return _rescue(situation, accepts)


def _protected(situation: Situation, accepts: Accepts) -> FleetError | None:
    instance = situation.instance
    if not instance.protected:
        return None
    remedy = f"after {way_to_lift(instance.uuid, instance.protected_by)}, it can {accepts.verb}"
    if instance.state not in accepts.states:
        remedy += ", once it is stopped"
    elif instance.pause_reason and Obstacle.PAUSED in accepts.refused_by:
        remedy += ", once it is started or stopped"
    return InstanceProtected(f"instance {instance.name} is protected; {remedy}")


def _halted(situation: Situation, accepts: Accepts) -> NeedsStop:
    state = str(situation.instance.shown_state)
    problem = f"the instance is {state}, so it cannot {accepts.verb}"
    return NeedsStop(problem, or_start=InstanceState.RUNNING in accepts.states, state=state)


def _sleeping(situation: Situation, accepts: Accepts) -> FleetError | None:
    return _halted(situation, accepts) if situation.instance.sleeping else None


def _paused(situation: Situation, accepts: Accepts) -> FleetError | None:
    return _halted(situation, accepts) if situation.instance.pause_reason else None


def _off(situation: Situation, _accepts: Accepts) -> FleetError | None:
    if not situation.ends_stopped(OperationKind.REBOOT):
        return None
    return Conflict("the instance is stopped; start it instead", state=str(InstanceState.STOPPED))


def _replaced(situation: Situation, _accepts: Accepts) -> FleetError | None:
    problem = takeovers.why_replaced(situation.db, situation.instance)
    return None if problem is None else Conflict(problem, state="replaced")


def _original_runs(situation: Situation, _accepts: Accepts) -> FleetError | None:
    problem = takeovers.why_held_off(situation.db, situation.instance)
    return None if problem is None else Conflict(problem)


def _passthrough_in_use(situation: Situation, accepts: Accepts) -> FleetError | None:
    return hardware_moves.passthrough_in_use(situation.db, situation.instance, accepts.verb)


def _maintenance(situation: Situation, _accepts: Accepts) -> FleetError | None:
    return Busy(NODE_IN_MAINTENANCE, state=str(situation.instance.state)) if situation.must_stay_off else None


def _drain(situation: Situation, accepts: Accepts) -> FleetError | None:
    if situation.node is None or situation.node.scheduling is not Scheduling.DRAINING:
        return None
    return Busy(f"the instance's node is being drained, so the instance cannot {accepts.verb}; try again afterwards")


def _migration(situation: Situation, _accepts: Accepts) -> FleetError | None:
    return Busy("the instance is being moved; wait until that has ended") if situation.is_moving else None


def _disk_move(situation: Situation, _accepts: Accepts) -> FleetError | None:
    move = situation.instance.disk_move
    if move is None:
        return None
    return Busy(f"the move of disk {move.disk} to pool {move.to_pool} is unfinished; wait for it")


def _unconfirmed_disks(situation: Situation, _accepts: Accepts) -> FleetError | None:
    problem = unconfirmed_problem(situation.instance, situation.queue)
    return None if problem is None else Busy(problem)


class Check(NamedTuple):
    counts: When  # from which question on
    refusal: Callable[[Situation, Accepts], FleetError | None]


# The first obstacle that applies gives the answer. So fleet never advises a wait that ends in another refusal.
CHECKS: Final[Mapping[Obstacle, Check]] = {
    Obstacle.EXTERNAL: Check(When.EVER, _external),
    Obstacle.ADOPTED: Check(When.EVER, _adopted),
    Obstacle.NO_DISK: Check(When.EVER, _no_disk),
    Obstacle.UNKNOWN_IMAGE: Check(When.EVER, _unknown_image),
    Obstacle.LOST_IMAGE: Check(When.EVER, _lost_image),
    Obstacle.PASSTHROUGH: Check(When.EVER, _passthrough),
    Obstacle.RESCUE: Check(When.SOON, _rescue),
    Obstacle.RESCUE_SYSTEM: Check(When.SOON, _rescue_system),
    Obstacle.PROTECTED: Check(When.SOON, _protected),
    Obstacle.REPLACED: Check(When.SOON, _replaced),
    Obstacle.SLEEPING: Check(When.SOON, _sleeping),
    Obstacle.PAUSED: Check(When.SOON, _paused),
    Obstacle.OFF: Check(When.SOON, _off),
    Obstacle.ORIGINAL_RUNS: Check(When.NOW, _original_runs),
    Obstacle.PASSTHROUGH_IN_USE: Check(When.NOW, _passthrough_in_use),
    Obstacle.MAINTENANCE: Check(When.NOW, _maintenance),
    Obstacle.DRAIN: Check(When.NOW, _drain),
    Obstacle.MIGRATION: Check(When.NOW, _migration),
    Obstacle.DISK_MOVE: Check(When.NOW, _disk_move),
    Obstacle.UNCONFIRMED_DISKS: Check(When.NOW, _unconfirmed_disks),
}
