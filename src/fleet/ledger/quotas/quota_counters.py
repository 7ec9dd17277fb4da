"""The counters of a quota. Every transaction that changes what a namespace uses locks and writes its row.

So a sum of the charges under that lock is exact: a transaction that it does not see adds its change afterwards.

A failed create loses its charge, but keeps its addresses until it is deleted. So it still counts as an instance. No
counter has these instances: `read` and `listing` count them, and an admission does so after it has locked the row.
"""

import json
from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import replace

from sqlalchemy import Connection

from fleet.ledger.capacity import charges
from fleet.ledger.db.statements import Batch, Record, Source, Sql, StatementResult, WideSelect, each, to_json
from fleet.model.capacity.quota import Quota, Use, only_resources, use_of_instance
from fleet.model.capacity.resources import DIMENSIONS

_COLUMNS = f"namespace, {each('used_#', DIMENSIONS)}, updated_at"
_DOCUMENTS = ("limits", "used_resources")
_OF_SOME = "FROM namespace_quotas {by_primary_key} WHERE namespace IN :names ORDER BY namespace"
_FAILED = """(
    SELECT COUNT(*) FROM instances i FORCE INDEX (ix_instances_namespace_state_created_at)
    WHERE i.namespace = namespace_quotas.namespace AND i.state IN ('error', 'deleting')
        AND NOT EXISTS (SELECT 1 FROM charges c WHERE c.instance_uuid = i.uuid)
        AND EXISTS (SELECT 1 FROM instance_addresses a WHERE a.instance_uuid = i.uuid AND a.network <> '')
) AS failed_creates"""
# This is not a part of `LOCK`, whose subquery could see the instances as they were before its wait for a row.
FAILED_CREATES = Sql(f"SELECT namespace, {_FAILED} {_OF_SOME}")
READ = WideSelect(_COLUMNS, _OF_SOME, (*_DOCUMENTS, _FAILED))
LOCK = WideSelect(_COLUMNS, _OF_SOME + " {for_update}", _DOCUMENTS)
LIST = WideSelect(
    _COLUMNS,
    "FROM namespace_quotas WHERE namespace > :after ORDER BY namespace [LIMIT :limit]",
    (*_DOCUMENTS, _FAILED),
)
STORE = Sql(f"""
    UPDATE namespace_quotas SET {each("used_# = :#", DIMENSIONS)}, used_resources = :resources
    WHERE namespace = :namespace
""")
# One statement, because a move changes no use, and so does not wait for the lock. Equal charges travel as one row.
# The two charges of a moving instance have rows of their own.
CHARGES = Sql(f"""
    SELECT g.alike, c.* FROM (
        SELECT MIN(own.id) AS id, COUNT(*) AS alike FROM charges own
        WHERE own.namespace = :namespace
        GROUP BY {each("own.#", DIMENSIONS)}, own.gpus, own.spare_disk_gb,
            SUBSTR(own.holdings, 1, {charges.GROUPED_CHARACTERS_MAX}),
            CASE WHEN LENGTH(own.holdings) > {charges.GROUPED_CHARACTERS_MAX} OR own.instance_uuid IN (
                SELECT instance_uuid FROM charges WHERE namespace = :namespace AND role = 'incoming')
            THEN own.id END) g
    JOIN charges c ON c.id = g.id
""")


def find(source: Source, namespace: str) -> Quota | None:
    return read(source, [namespace]).get(namespace)


def read(source: Source, namespaces: Collection[str]) -> dict[str, Quota]:
    return {row["namespace"]: _quota_of(row) for row in READ.all(source, names=namespaces)}


def listing(source: Source, limit: int | None = None, after: str = "") -> list[Quota]:
    return [_quota_of(row) for row in LIST.all(source, limit=limit, after=after)]


def lock(conn: Connection, namespace: str) -> Quota | None:
    row = LOCK.first(conn, names=[namespace])
    return _quota_of(row) if row else None


def locked_by(result: StatementResult) -> list[Quota]:
    """Read what `LOCK` has returned in a batch."""
    return [_quota_of(LOCK.decode(*row)) for row in result.rows]


def with_failed_creates(locked: StatementResult, failed: StatementResult) -> list[Quota]:
    """Read what `LOCK` and then `FAILED_CREATES` have returned in a batch."""
    counts = {row[0]: row[1] for row in failed.rows}
    return [quota.with_failed_creates(counts[quota.namespace]) for quota in locked_by(locked)]


def store(target: Connection | Batch, quota: Quota) -> None:
    """Write the use of a locked quota."""
    use = quota.charged
    counters = {name: use[name] for name in DIMENSIONS}
    STORE.into(target, counters, resources=to_json(only_resources(quota.used)), namespace=quota.namespace)


def add(conn: Connection, namespace: str, change: Mapping[str, int]) -> Quota | None:
    """Count a change without a guard. Return the quota as it was; None if there is none, or no change."""
    quota = lock(conn, namespace) if change else None
    if quota is not None:
        store(conn, quota.after(change))
    return quota


def charged(source: Source, namespace: str) -> Use:
    """Sum the charges of a namespace."""
    by_instance: dict[str, list[Record]] = {}
    for row in CHARGES.all(source, namespace=namespace):
        by_instance.setdefault(row["instance_uuid"], []).append(row)
    total: Use = Counter()
    for rows in by_instance.values():
        for name, amount in use_of_instance(map(charges.charge_of, rows)).items():
            total[name] += rows[0]["alike"] * amount
    return total


def figures(source: Source) -> dict[str, dict[str, tuple[int, int]]]:
    """Return the stored and the expected value of each counter, by namespace."""
    return {quota.namespace: _compared(quota.charged, charged(source, quota.namespace)) for quota in listing(source)}


def recount(conn: Connection, namespace: str) -> dict[str, tuple[int, int]]:
    """Correct the counters of a quota. Return the old and the new value of each."""
    quota = lock(conn, namespace)
    if quota is None:
        return {}
    expected = charged(conn, namespace)
    store(conn, replace(quota, used=expected))
    return _compared(quota.used, expected)


def _compared(stored: Use, expected: Use) -> dict[str, tuple[int, int]]:
    return {f"used_{name}": (stored[name], expected[name]) for name in {**stored, **expected}}


def _quota_of(row: Record) -> Quota:
    counters = {name: row[f"used_{name}"] for name in DIMENSIONS}
    quota = Quota(
        namespace=row["namespace"],
        limits=json.loads(row["limits"]),
        used=Counter(counters | json.loads(row["used_resources"])),
        updated_at_us=row["updated_at"],
    )
    failed_creates = row.get("failed_creates")
    return quota.with_failed_creates(failed_creates) if failed_creates else quota
