"""What tenants have that is weaker than the cluster's snapshot policy, and the admin's word on it.

A tenant cannot set such values. They stem from an earlier release, from a time when the cluster's policy was weaker,
or from the admin. A policy stores its `exception`; that of a guest follows from its request and `is_backup_waived`.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records import events, instances
from fleet.ledger.records.snapshots import snapshot_policies, unsaved_guests
from fleet.ledger.records.snapshots.snapshot_policies import FALLS_SHORT, JOIN_MINIMUM, JOIN_POLICY
from fleet.model.access.actor import Actor
from fleet.model.snapshots.snapshot_coverage import PolicyException
from fleet.model.snapshots.snapshot_minimum import GuestChoices
from fleet.model.snapshots.snapshot_policy import CLUSTER
from fleet.names import SYSTEM

ACCEPTED: Final = "snapshot exception accepted"

GUESTS = Sql(f"""
    SELECT i.uuid, i.name, i.namespace, i.is_backup_waived AS is_accepted FROM instances i {JOIN_POLICY} {JOIN_MINIMUM}
    WHERE i.state NOT IN ('deleting', 'deleted') [AND i.namespace = :namespace] [AND i.uuid = :uuid] AND {FALLS_SHORT}
    ORDER BY i.namespace, i.name, i.uuid
""")
IS_WAIVED = Sql("SELECT is_backup_waived FROM instances WHERE uuid = :uuid")
ACCEPT_POLICY = Sql(f"""
    UPDATE snapshot_policies SET exception = '{PolicyException.ACCEPTED}'
    WHERE scope = :scope AND exception = '{PolicyException.UNDECIDED}'
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class WeakerGuest:
    uuid: str
    name: str
    namespace: str
    is_accepted: bool


def guests(db: Database, namespace: str | None = None, uuid: str | None = None) -> list[WeakerGuest]:
    """Return the guests whose own settings are weaker than the cluster's policy."""
    if snapshot_policies.get(db, CLUSTER) is None:
        return []
    return GUESTS.load(WeakerGuest, db, namespace=namespace, uuid=uuid)


def accept(db: Database, namespace: str | None, uuids: Collection[str], *, by: Actor) -> None:
    """Accept the policy of `namespace`, if one is given, and the settings of these guests."""

    def work(conn: Connection) -> None:
        if namespace is not None and ACCEPT_POLICY.run(conn, scope=namespace).rowcount:
            events.record(conn, "namespace", namespace, ACCEPTED, {}, by=by)
        unsaved_guests.WAIVE.run(conn, uuids=uuids)
        for uuid in uuids:
            events.record(conn, "instance", uuid, ACCEPTED, {}, by=by)

    db.unit(work)


def required_count(db: Database, uuid: str) -> int | None:
    """Return how many of a guest's snapshots the cluster's policy requires. None: there is no such policy."""
    cluster = snapshot_policies.get(db, CLUSTER)
    instance = instances.get(db, uuid) if cluster else None
    if cluster is None or instance is None:
        return None
    if instance.namespace == SYSTEM:  # the admin's own schedules replace the policy
        applying = snapshot_policies.of_instance(db, uuid)
        return cluster.keep if applying is not None and applying.scope == CLUSTER else 0
    minimum = snapshot_policies.minimum_for(db, instance.namespace)
    is_accepted = bool(IS_WAIVED.scalar(db, uuid=uuid))
    return None if minimum is None else minimum.kept(GuestChoices.of(instance.request), is_accepted=is_accepted)
