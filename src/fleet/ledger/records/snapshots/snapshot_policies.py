"""The snapshot policies of the cluster and of namespaces. `policy_schedules.py` applies them to the instances."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final
from zoneinfo import ZoneInfo

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Record, Source, Sql, from_row
from fleet.ledger.records import events
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import Actor
from fleet.model.errors import NoSuch
from fleet.model.expected_values import Values, require_as_expected, require_unchanged
from fleet.model.snapshots import snapshot_minimum
from fleet.model.snapshots.disk_snapshot import KEEP_DEFAULT
from fleet.model.snapshots.snapshot_coverage import Cover, PolicyException
from fleet.model.snapshots.snapshot_minimum import GuestChoices, Minimum
from fleet.model.snapshots.snapshot_policy import CLUSTER, SnapshotPolicy
from fleet.names import SYSTEM

SET: Final = "snapshot policy set"
REMOVED: Final = "snapshot policy removed"

# These three are parts of statements about an instance `i`. `p` is the policy of its namespace, or else the cluster's.
JOIN_POLICY: Final = f"""LEFT JOIN snapshot_policies own ON own.scope = i.namespace
    LEFT JOIN snapshot_policies p ON p.scope = COALESCE(own.scope, '{CLUSTER}')"""
IS_EXTERNAL: Final = "JSON_EXTRACT(i.request, '$.external') IS NOT NULL"
COVER: Final = f"""CASE WHEN i.origin = 'adopted' THEN '{Cover.ADOPTED}'
    WHEN i.disk_gb = 0 OR {IS_EXTERNAL} THEN '{Cover.NO_DISK}'
    WHEN JSON_EXTRACT(i.request, '$.snapshot_every_seconds') IS NOT NULL THEN '{Cover.SCHEDULE}'
    WHEN JSON_EXTRACT(i.request, '$.snapshot_policy') IS NOT NULL THEN '{Cover.POLICY_OFF}'
    WHEN p.scope IS NULL THEN '{Cover.NO_POLICY}'
    WHEN p.scope = '{CLUSTER}' THEN '{Cover.CLUSTER_POLICY}' ELSE '{Cover.NAMESPACE_POLICY}' END"""
IS_UNDER_POLICY: Final = f"{COVER} IN ('{Cover.CLUSTER_POLICY}', '{Cover.NAMESPACE_POLICY}')"


def _is_slower_than(policy: str) -> str:
    every = "JSON_EXTRACT(i.request, '$.snapshot_every_seconds') + 0"
    keep = f"COALESCE(JSON_EXTRACT(i.request, '$.snapshot_keep') + 0, {KEEP_DEFAULT})"
    return f"({every} > {policy}.every_seconds OR ({every} = {policy}.every_seconds AND {keep} < {policy}.keep))"


# These follow `JOIN_POLICY`. `FALLS_SHORT` is about the guest's own settings, as in `Minimum`.
JOIN_MINIMUM: Final = f"LEFT JOIN snapshot_policies minimum ON minimum.scope = '{CLUSTER}'"
_COMPACT_DISKS = "REPLACE(REPLACE(JSON_EXTRACT(i.request, '$.data_disks'), ' ', ''), ':', '=')"
FALLS_SHORT: Final = f"""CASE WHEN minimum.scope IS NULL OR i.namespace = '{SYSTEM}' OR i.origin = 'adopted' THEN 0
    WHEN INSTR({_COMPACT_DISKS}, '"snapshot"=false') > 0 OR {COVER} = '{Cover.POLICY_OFF}' THEN 1
    WHEN i.disk_gb = 0 AND INSTR({_COMPACT_DISKS}, 'name') > 0 THEN 1
    WHEN own.exception = '{PolicyException.ACCEPTED}' AND NOT {_is_slower_than("own")} THEN 0
    WHEN {_is_slower_than("minimum")} THEN 1 ELSE 0 END = 1"""

COLUMNS: Final = "p.scope, p.every_seconds, p.keep, p.daily_window AS `window`, p.zone, p.begins_at, p.exception"
GET = Sql(f"SELECT {COLUMNS} FROM snapshot_policies p WHERE scope = :scope")
LIST = Sql(f"""
    SELECT {COLUMNS} FROM snapshot_policies p WHERE scope > :after [AND (scope = :namespace OR scope = '{CLUSTER}')]
    ORDER BY scope LIMIT :limit
""")
OF_INSTANCE = Sql(f"SELECT {COLUMNS} FROM instances i {JOIN_POLICY} WHERE i.uuid = :uuid AND {IS_UNDER_POLICY}")
WRITE = Sql("""
    INSERT INTO snapshot_policies (scope, every_seconds, keep, daily_window, zone)
    VALUES (:scope, :every_seconds, :keep, :window, :zone)
    {or_update} every_seconds = :every_seconds, keep = :keep, daily_window = :window, zone = :zone, begins_at = 0
""")
OF_TENANTS = Sql(f"SELECT {COLUMNS} FROM snapshot_policies p WHERE scope NOT IN ('{CLUSTER}', '{SYSTEM}')")
SET_EXCEPTION = Sql("UPDATE snapshot_policies SET exception = :exception WHERE scope = :scope")
UNUSED_WAIVERS = Sql(f"""
    SELECT i.uuid FROM instances i {JOIN_POLICY} {JOIN_MINIMUM}
    WHERE i.is_backup_waived AND JSON_EXTRACT(i.request, '$.snapshot_policy') IS NULL AND NOT ({FALLS_SHORT})
""")
END_WAIVERS = Sql("UPDATE instances SET is_backup_waived = 0 WHERE uuid IN :uuids")
END_EXPIRIES = Sql("UPDATE disk_snapshots SET may_expire = 0, release_at = NULL WHERE release_at IS NOT NULL")
DELETE = Sql("DELETE FROM snapshot_policies WHERE scope = :scope")
END_ROTATIONS = Sql("""
    UPDATE disk_snapshots SET rotating = 0
    WHERE rotating = 1 AND instance_uuid IN (SELECT instance_uuid FROM snapshot_schedules WHERE policy = :scope)
""")
DELETE_SCHEDULES = Sql("DELETE FROM snapshot_schedules WHERE policy = :scope")


def policy_of(row: Record) -> SnapshotPolicy:
    """The row has `COLUMNS`."""
    return from_row(SnapshotPolicy, row, zone=ZoneInfo(row["zone"]))


def get(source: Source, scope: str) -> SnapshotPolicy | None:
    row = GET.first(source, scope=scope)
    return None if row is None else policy_of(row)


def listing(db: Database, namespace: str | None, limit: int, after: str = "") -> list[SnapshotPolicy]:
    """The cluster's policy comes first. `namespace` None lists those of all namespaces."""
    return [policy_of(row) for row in LIST.all(db, namespace=namespace, limit=limit, after=after)]


def of_instance(source: Source, uuid: str) -> SnapshotPolicy | None:
    row = OF_INSTANCE.first(source, uuid=uuid)
    return None if row is None else policy_of(row)


def minimum_for(source: Source, namespace: str) -> Minimum | None:
    """None: the namespace is the admin's, or the cluster has no policy."""
    cluster = None if namespace == SYSTEM else get(source, CLUSTER)
    if cluster is None:
        return None
    own = get(source, namespace)
    return Minimum(cluster, own if own and own.exception is PolicyException.ACCEPTED else None)


def require_minimum(
    source: Source, namespace: str, before: GuestChoices, after: GuestChoices, *, may_waive: bool
) -> bool:
    """Raise Forbidden if a tenant takes a guest below the cluster's policy. Return whether the admin does so."""
    minimum = minimum_for(source, namespace)
    shortfall = minimum.lowering(before, after) if minimum else None
    if minimum and shortfall and not may_waive:
        raise snapshot_minimum.refusal(shortfall, minimum.cluster)
    return shortfall is not None


def of_tenants(source: Source) -> list[SnapshotPolicy]:
    return [policy_of(row) for row in OF_TENANTS.all(source)]


def change(
    db: Database,
    scope: str,
    changes: Mapping[str, Any],
    *,
    expected: Values | None = None,
    may_waive: bool = False,
    by: Actor,
) -> SnapshotPolicy:
    """Create a policy, or change the given values. Raises InvalidRequest.

    Without `may_waive`, a tenant's policy cannot get weaker than the cluster's, which raises Forbidden.
    """

    def work(conn: Connection) -> SnapshotPolicy:
        _lock(conn, scope)
        before = get(conn, scope)
        after = replace(before or SnapshotPolicy(scope=scope), **changes, begins_at_us=0)
        after = replace(after, zone=ZoneInfo(str(after.zone)))  # a change gives its name
        require_unchanged(expected, _shown(before) if before else {}, _shown(after))
        after.check()
        after = replace(after, exception=_exception_of(conn, before, after, may_waive=may_waive))
        if after != before:
            if scope == CLUSTER:
                _review_tenants(conn, after)
            WRITE.run(conn, _values(after), scope=scope)
            SET_EXCEPTION.run(conn, scope=scope, exception=after.exception)
            _record(conn, scope, SET, {"before": before and _values(before), "after": _values(after)}, by)
        return after

    return db.unit(work)


def remove(db: Database, scope: str, *, expected: Values | None = None, by: Actor) -> None:
    """Its snapshots leave the rotation, so that no other policy deletes them."""

    def work(conn: Connection) -> None:
        _lock(conn, scope)
        before = get(conn, scope)
        if before is not None:
            require_as_expected(expected, _shown(before))
            if scope == CLUSTER:
                _review_tenants(conn, None)
                END_EXPIRIES.run(conn)
            DELETE.run(conn, scope=scope)
            END_ROTATIONS.run(conn, scope=scope)
            DELETE_SCHEDULES.run(conn, scope=scope)
            _record(conn, scope, REMOVED, {"before": _values(before)}, by)

    db.unit(work)


def _exception_of(
    conn: Connection, before: SnapshotPolicy | None, after: SnapshotPolicy, *, may_waive: bool
) -> PolicyException | None:
    cluster = None if after.scope in {CLUSTER, SYSTEM} else get(conn, CLUSTER)
    shortfall = None if cluster is None else snapshot_minimum.policy_shortfall(after, cluster)
    if cluster is None or shortfall is None:
        return None
    if may_waive:
        return PolicyException.ACCEPTED
    if before is not None and before.exception and snapshot_minimum.is_no_weaker(after, before):
        return before.exception
    raise snapshot_minimum.refusal(shortfall, cluster)


def _review_tenants(conn: Connection, cluster: SnapshotPolicy | None) -> None:
    """Call this before the cluster's policy becomes `cluster`. What is newly weaker awaits the admin's decision."""
    END_WAIVERS.run(conn, uuids=UNUSED_WAIVERS.scalars(conn))
    for policy in of_tenants(conn):
        is_weaker = cluster is not None and snapshot_minimum.policy_shortfall(policy, cluster) is not None
        exception = (policy.exception or PolicyException.UNDECIDED) if is_weaker else None
        if exception != policy.exception:
            SET_EXCEPTION.run(conn, scope=policy.scope, exception=exception)


def _lock(conn: Connection, scope: str) -> None:
    """A policy that does not exist yet has no row to lock. The admin's namespace stands for the cluster.

    Each change takes that lock, because a tenant's policy is compared with the cluster's.
    """
    namespaces.TOUCH.run(conn, name=SYSTEM)
    if scope != CLUSTER and not namespaces.TOUCH.run(conn, name=scope).rowcount:
        raise NoSuch("namespace")


def _values(policy: SnapshotPolicy) -> dict[str, Any]:
    return {
        "every_seconds": policy.every_seconds,
        "keep": policy.keep,
        "window": policy.window,
        "zone": str(policy.zone),
    }


def _shown(policy: SnapshotPolicy) -> Values:
    return _values(policy) | {"window": policy.window or None}


def _record(conn: Connection, scope: str, message: str, payload: Mapping[str, Any], by: Actor) -> None:
    if scope == CLUSTER:
        events.record(conn, "cluster", "cluster", message, payload, by=by)
    else:
        events.record(conn, "namespace", scope, message, payload, by=by)
