"""The JSON of each kind of task. The API shows `details`, and hides `params`.

| task        | its `details`         | its `params`           | the `details` of a move    |
|-------------|-----------------------|------------------------|----------------------------|
| drain       | `DrainDetails`        | `DrainParams`          | `WaveMoveDetails`, or none |
| evacuation  | `EvacuationDetails`   | `EvacuationTaskParams` | `VerdictDetails`           |
| rebalance   | `BalanceDetails`      | `RebalanceParams`      | `PlannedMoveDetails`       |
| relief      | `ReliefDetails`       | `RebalanceParams`      | `PlannedMoveDetails`       |
| put-back    | `RebalanceDetails`    | `RebalanceParams`      | `WaveMoveDetails`          |
| leaving     | `RebalanceDetails`    | `RebalanceParams`      | `WaveMoveDetails`          |
| making room | `MakeRoomDetails`     | `MakeRoomParams`       | `PlannedMoveDetails`       |
| maintenance | `maintenance.Options` | `MaintenanceParams`    | it has no moves            |
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Self

from fleet.model.base.stored_form import ALWAYS, StoredForm, converted
from fleet.model.operations.operation_params import DeadlineParams
from fleet.model.storage import disk_actions
from fleet.model.storage.disk_actions import DiskActions


@dataclass(frozen=True, kw_only=True)
class DrainDetails(StoredForm):
    destinations: Sequence[str] | None = field(default=None, metadata=ALWAYS)
    any: bool = field(default=True, metadata=ALWAYS)  # other nodes than the destinations will do
    parallel: int = field(default=1, metadata=ALWAYS)
    ignore_pins: bool = field(default=False, metadata=ALWAYS)
    staying: Sequence[str] | None = None  # only in a wave of a maintenance: the uuids of the unmovable guests
    go: bool | None = None  # only in a preview: whether all instances can move now

    def allows(self, node: str) -> bool:
        return self.any or node in (self.destinations or ())


@dataclass(frozen=True, kw_only=True)
class DrainParams(DeadlineParams):
    was_enabled: bool | None = None  # its node, at the start; None in a preview
    grown_seconds: int = 0  # what its deadline has gained for shutdowns


@dataclass(frozen=True, kw_only=True)
class EvacuationDetails(StoredForm):
    rebuild: bool = field(default=False, metadata=ALWAYS)
    restore: bool = field(default=False, metadata=ALWAYS)
    roll_back: bool = False  # a snapshot also replaces the disks that have survived
    blocked_only: bool = False  # the node is cut off from Ceph, but may be on
    broken_host: bool = False  # the node lives, and has lost the storage of these guests
    snapshots: Mapping[str, str] | None = None  # the operator's choices, by instance; both are uuids

    def snapshot_for(self, instance_uuid: str) -> str | None:
        return self.snapshots.get(instance_uuid) if self.snapshots else None

    def may_replace_disks_of(self, instance_uuid: str) -> bool:
        return self.rebuild or self.restore or self.snapshot_for(instance_uuid) is not None


@dataclass(frozen=True, kw_only=True)
class EvacuationTaskParams(DeadlineParams):
    replaces_devices: bool = field(default=False, metadata=ALWAYS)
    restarts: list[list[str]] | None = None  # the uuid and the planned node of each restart to come
    # Their uuids. A replica stays listed when a sibling stops later, because its service then needs it all the more.
    waiting_replicas: Sequence[str] = ()
    was_removed: bool = False  # its node
    was_silent: bool = False  # its node's worker, after the instances became lost
    ended: Sequence[str] = ()  # of a broken host: the uuids of the lost instances whose QEMU is proven to have ended
    asked_at: int | None = None  # since when that host owes such a proof


@dataclass(frozen=True, kw_only=True)
class RebalanceDetails(StoredForm):
    """Of every task of the kind `rebalance`. The flags tell its purposes apart."""

    relieve: bool = False
    put_back: bool = False
    broken_host: bool = False  # its node has lost the network of these guests
    min_gain: float = field(default=100, metadata=ALWAYS)  # in percent; 100: no move is made for the balance alone
    plans: int = 1
    reached: Mapping[str, Any] | None = None  # the balance at its end


@dataclass(frozen=True, kw_only=True)
class BalanceDetails(RebalanceDetails):
    """What the first plan of an ordinary rebalance expects."""

    plans: int = field(default=1, metadata=ALWAYS)
    imbalance_before: float
    imbalance_after: float
    cpu_spread_before: float
    cpu_spread_after: float
    memory_spread_before: float
    memory_spread_after: float
    broken_before: int
    broken_after: int
    left_out: Mapping[str, int]  # how many instances cannot move, by reason


@dataclass(frozen=True, kw_only=True)
class Unrelieved(StoredForm):
    """A node that stays under pressure."""

    node: str
    reason: str  # a code
    detail: str

    @classmethod
    def all_of(cls, entries: Sequence[Mapping[str, Any]]) -> list[Self]:
        return [cls.of(entry) for entry in entries]


@dataclass(frozen=True, kw_only=True)
class ReliefDetails(RebalanceDetails):
    relieve: bool = field(default=True, metadata=ALWAYS)
    unrelieved: list[Unrelieved] = field(
        metadata=converted(Unrelieved.all_of, lambda nodes: [node.stored() for node in nodes])
    )
    left_out: Mapping[str, int]


@dataclass(frozen=True, kw_only=True)
class RebalanceParams(DeadlineParams):
    max_moves: int = field(default=0, metadata=ALWAYS)  # for all its plans together
    reason: str | None = None  # why a relief has no moves


@dataclass(frozen=True, kw_only=True)
class MakeRoomDetails(StoredForm):
    minimal: bool  # it is proven that no fewer moves suffice
    instance: str | None = None  # None in a preview


@dataclass(frozen=True, kw_only=True)
class MakeRoomParams(DeadlineParams):
    since: int  # when the planning began
    held_node_ids: Sequence[int] | None = None
    held_for: Sequence[str] | None = None  # the uuids of the instances that may use these nodes
    wait_seconds: int | None = None  # how long the instance's request would wait without the task
    moved_at: int | None = None  # when the last move was seen to have ended


@dataclass(frozen=True, kw_only=True)
class MaintenanceParams(StoredForm):
    """The API writes them too, so each change is a `patch`."""

    plan_at: int = 0  # no wave is planned before this time
    # By uuid: since when a stopped guest that has siblings runs again.
    restarted: Mapping[str, int] = field(default_factory=dict)
    # By node and uuid: the guests for which the operator has told it not to wait.
    waived: Mapping[str, Mapping[str, bool]] | None = None
    resumed_wave: int = 0  # the last wave whose pause has ended
    displaced: Mapping[str, Any] | None = None  # the notes of `displaced_guests.py`, by uuid

    @classmethod
    def patch(cls, **changes: Any) -> dict[str, Any]:
        """Return a JSON merge patch. None removes a field, or an entry of a field."""
        return {cls.key(name): value for name, value in changes.items()}

    def waived_on(self, node: str) -> Mapping[str, bool]:
        return self.waived.get(node, {}) if self.waived else {}


@dataclass(frozen=True, kw_only=True)
class WaveMoveDetails(StoredForm):
    """Of a move that a maintenance has planned. No operator has seen its preview."""

    planned: str | None = field(default=None, metadata=ALWAYS)  # the destination

    @classmethod
    def are_in(cls, stored: Mapping[str, Any]) -> bool:
        return cls.key("planned") in stored


@dataclass(frozen=True, kw_only=True)
class PlannedMoveDetails(StoredForm):
    repairs: str | None = None  # the uuid of the instance whose broken rule it repairs
    plan: int = 1  # which plan of its rebalance has added it
    refusal: str | None = None  # while it waits


@dataclass(frozen=True, kw_only=True)
class VerdictDetails(StoredForm):
    """What an evacuation does with one instance, and what that loses."""

    action: str | None = None  # None: it has not been judged yet
    data_lost: str = ""
    stays: bool = False  # the node is only blocked, which does not suffice for this instance
    snapshot: str | None = None
    snapshot_age_seconds: int | None = None
    only_disks: list[str] | None = None  # it installs only this part of the snapshot
    disks: Sequence[Mapping[str, Any]] | None = None  # None without data disks
    keeps_pin: bool = False  # the guest is away from its pin only for a maintenance

    @staticmethod
    def disk_entries(actions: DiskActions, lost_by_name: Mapping[str, str]) -> list[dict[str, Any]]:
        """Return a value for `disks`."""
        return [{**entry, "data_lost": lost_by_name[entry["name"]]} for entry in disk_actions.to_json(actions)]

    @property
    def actions(self) -> DiskActions:
        return disk_actions.from_json(self.disks or ())
