"""Gives the instances the schedules that their policies ask for. The leading reconciler runs this.

| an instance                                                     | its earlier snapshots    |
|-----------------------------------------------------------------|--------------------------|
| stays under its policy, whose values change                     | rotate by the new `keep` |
| passes from a policy to a policy or schedule that keeps as many | likewise                 |
| passes from a policy to a policy or schedule that keeps fewer   | leave the rotation       |
| loses its policy, or gets a policy after a time without any     | leave the rotation       |
"""

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db.database import Database
from fleet.ledger.records.snapshots import policy_schedules, required_snapshots, snapshot_policies, snapshot_schedules
from fleet.ledger.records.snapshots.policy_schedules import Change, Guest, PolicySchedule
from fleet.model.lifecycle import OperationState
from fleet.model.operations.operation import Interruption
from fleet.model.snapshots.disk_snapshot import DiskSnapshot
from fleet.model.snapshots.snapshot_policy import CLUSTER
from fleet.names import SYSTEM

POLL_SECONDS: Final = 5.0
PAGE_INSTANCES: Final = 500
WINDOW_CLOSED: Final = "the window of its snapshot policy has closed; the snapshot is taken in the next"


class PolicySweep:
    """Each pass visits one page of the instances, so 5,000 take about a minute."""

    def __init__(self, db: Database, page_instances: int = PAGE_INSTANCES) -> None:
        self._db = db
        self._page_instances = page_instances
        self._position: tuple[int, str] | None = None

    def advance(self) -> None:
        if not policy_schedules.is_in_use(self._db):
            return
        page = policy_schedules.page(self._db, self._position, self._page_instances)
        self._position = page[-1] if len(page) == self._page_instances else None
        uuids = [uuid for _, uuid in page]
        follow(self._db, uuids)
        policy_schedules.catch_up(self._db, uuids)


def follow(db: Database, uuids: Collection[str]) -> set[str]:
    """Bring the schedules of these instances up to date. Return the uuids of those that were not."""
    if not uuids:
        return set()
    guests = policy_schedules.read(db, uuids)
    now = now_us(db)  # after the read, so that no snapshot seems to be from the future
    changes = [change for guest in guests if (change := _change(guest, now))]
    if changes:
        policy_schedules.write(db, changes)
    return {change.guest.uuid for change in changes}


def with_requirement(db: Database, new: DiskSnapshot) -> DiskSnapshot:
    """The cluster requires a guest's first scheduled snapshot in each period of its policy, whoever has planned it."""
    cluster = snapshot_policies.get(db, CLUSTER) if new.scheduled else None
    if cluster is None:
        return new
    applying = snapshot_policies.of_instance(db, new.instance_uuid)
    is_of_cluster = applying is not None and applying.scope == CLUSTER
    if new.namespace == SYSTEM:  # the admin's own schedules replace the policy
        return replace(new, required=is_of_cluster, may_expire=is_of_cluster)
    last_at_us = required_snapshots.last_requested_at_us(db, new.instance_uuid)
    offset_us = snapshot_schedules.offset_us(new.instance_uuid, cluster.every_seconds * 1_000_000)
    if last_at_us is not None and last_at_us <= now_us(db) < cluster.next_period_at_us(last_at_us, offset_us):
        return new
    return replace(new, required=True, may_expire=is_of_cluster)


def closed_window(db: Database, queued: DiskSnapshot) -> Interruption | None:
    """A copy can wait long for its turn on the node, or for a node that is down."""
    policy = snapshot_policies.of_instance(db, queued.instance_uuid) if queued.scheduled else None
    if policy is None or policy.may_begin(now_us(db)):
        return None
    return Interruption(OperationState.CANCELLED, WINDOW_CLOSED)


def _change(guest: Guest, now: int) -> Change | None:
    policy = guest.policy
    present = guest.schedule
    if policy is None:
        return None if present is None else Change(guest=guest, wanted=None)

    window = f"{policy.window} {policy.zone}" if policy.window else ""
    every_us = policy.every_seconds * 1_000_000
    saved_at_us = guest.last_good_at_us or 0
    starts_anew = present is None or (present.policy_window, present.every_us) != (window, every_us)
    covered_at_us = now
    # A snapshot that was deleted or damaged does not turn its night into a missed one.
    if present is not None and not starts_anew and saved_at_us >= present.saved_at_us:
        covered_at_us = min(present.covered_at_us, now)
    turn = policy.turn(last_at_us=guest.last_scheduled_at_us, since_us=covered_at_us, now_us=now)
    wanted = PolicySchedule(
        policy=policy.scope,
        policy_window=window,
        every_us=every_us,
        keep=policy.keep,
        covered_at_us=covered_at_us,
        saved_at_us=saved_at_us,
        opens_at_us=turn.opens_at_us if turn else None,
        due_at_us=turn.due_at_us if turn else None,
    )
    if wanted == present:
        return None
    ends_rotation = present is None or (present.policy != policy.scope and policy.keep < present.keep)
    return Change(guest=guest, wanted=wanted, starts_anew=starts_anew, ends_rotation=ends_rotation)
