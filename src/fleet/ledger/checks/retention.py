"""Deletes rows that are past their retention time, oldest first and in small transactions.

Rows are found without locks and then deleted by key. A DELETE that searches would wait for rows that admissions write.
"""

import json
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.checks.metrics_queries import COUNT_EVENTS
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Record, Sql
from fleet.ledger.nodes.outages import EVACUATES_IN_OUTAGE
from fleet.ledger.records import events, idempotency, leases, namespaces
from fleet.model.cluster_config import ClusterConfig

BATCH = 500
BATCHES_MAX = 200  # for each kind of row in one sweep
DAY_SECONDS = 86_400
NOTICE_DAYS = 7
NOTICE = "deleted instances will be removed"

_OLDEST = "WHERE created_at < {now} - :age_us ORDER BY created_at LIMIT :batch"
OLD_KEYS = Sql(f"SELECT namespace, idempotency_key FROM idempotency_keys {_OLDEST}")
OLD_EVENTS = Sql("SELECT id FROM events WHERE at < {now} - :age_us ORDER BY at LIMIT :batch")
# Without its evacuation, a node that is still dead would count against the automatic fencing of others again.
OLD_TASKS = Sql(f"""
    SELECT id FROM tasks t WHERE finished_at < {{now}} - :age_us AND NOT EXISTS (
        SELECT 1 FROM nodes n JOIN scheduler_node_capacity c ON c.node_id = n.id WHERE {EVACUATES_IN_OUTAGE}
    ) LIMIT :batch
""")
EVENT_COUNTS = Sql(f"{COUNT_EVENTS} AND id IN :ids GROUP BY message")
KEEP_COUNT = Sql("""
    INSERT INTO forgotten_events (message, events) VALUES (:message, :events) {or_update} events = events + :events
""")
# The time of the notice is a row of `config`, under a name that no listing shows.
NOTICE_AGE = Sql("SELECT {now} - updated_at AS age_us FROM config WHERE name = 'retention.notice'")
KEEP_NOTICE = Sql("INSERT INTO config (name, value, updated_at) VALUES ('retention.notice', 'instances', {now})")
DIFFERENCES = Sql("SELECT domain_differences FROM nodes WHERE state <> 'deleted' AND LENGTH(domain_differences) > 2")
# An instance stays while it has a charge, an open operation, or a failed clean-up that an operator can retry. It also
# stays while a node reports its domain: without the row, `rebuild-ledger` would restore the instance.
OLD_INSTANCES = Sql("""
    SELECT uuid FROM instances i WHERE state = 'deleted' AND updated_at < {now} - :age_us [AND uuid NOT IN :reported]
        AND NOT EXISTS (SELECT 1 FROM charges c WHERE c.instance_uuid = i.uuid)
        AND NOT EXISTS (SELECT 1 FROM operations o WHERE o.instance_uuid = i.uuid
            AND (o.state IN ('pending', 'running') OR (o.kind = 'clean' AND o.state = 'failed')
                OR o.updated_at >= {now} - :age_us))
    ORDER BY updated_at LIMIT :batch
""")
DELETE_INSTANCES = Sql("""
    DELETE FROM instances WHERE uuid IN :uuids AND state = 'deleted' AND updated_at < {now} - :age_us RETURNING uuid
""")


def sweep(db: Database, lease: leases.LeaderLease, config: ClusterConfig) -> dict[str, int]:
    """Return the number of deleted rows of each kind."""

    def run(delete: Callable[[Connection, dict[str, Any]], int], seconds: int) -> int:
        values = {"age_us": seconds * 1_000_000, "batch": BATCH}
        return leases.in_batches(db, lease, lambda conn: delete(conn, values), BATCH, BATCHES_MAX)

    decisions_seconds = config.decisions_retention_days * DAY_SECONDS
    events_seconds = config.events_retention_days * DAY_SECONDS
    return {
        "decisions": run(partial(_delete_oldest, "decisions"), decisions_seconds),
        # A base outlives its decisions by a day, so every stored decision can be replayed.
        "decision_bases": run(partial(_delete_oldest, "decision_bases"), decisions_seconds + DAY_SECONDS),
        "events": run(_delete_events, events_seconds),
        "tasks": run(_delete_tasks, events_seconds),
        "fencings": run(partial(_delete_oldest, "fencings"), events_seconds),
        # Users reach events and decisions through the instance, so it stays as long as they do.
        "instances": run(_delete_instances, max(events_seconds, decisions_seconds)),
        "idempotency_keys": run(_delete_keys, idempotency.KEPT_SECONDS),
        "expired_keys": run(namespaces.forget_expired_keys, namespaces.EXPIRED_KEPT_SECONDS),
    }


def is_behind(deleted: Mapping[str, int]) -> bool:
    """Whether a sweep stopped at its limit."""
    return any(count >= BATCH * BATCHES_MAX for count in deleted.values())


def _delete(conn: Connection, table: str, column: str, keys: list[Any]) -> int:
    return Sql(f"DELETE FROM {table} WHERE {column} IN :keys").run(conn, keys=keys).rowcount if keys else 0


def _delete_oldest(table: str, conn: Connection, values: Record) -> int:
    return _delete(conn, table, "id", Sql(f"SELECT id FROM {table} {_OLDEST}").scalars(conn, **values))


def _delete_events(conn: Connection, values: Record) -> int:
    """Keep the counts in the same transaction, so that the metrics derived from events never decrease."""
    ids = OLD_EVENTS.scalars(conn, **values)
    for row in EVENT_COUNTS.all(conn, ids=ids):
        KEEP_COUNT.run(conn, row)
    return _delete(conn, "events", "id", ids)


def _delete_tasks(conn: Connection, values: Record) -> int:
    ids = OLD_TASKS.scalars(conn, **values)
    _delete(conn, "task_moves", "task_id", ids)
    return _delete(conn, "tasks", "id", ids)


def _delete_instances(conn: Connection, values: Record) -> int:
    reported = {uuid for differences in DIFFERENCES.scalars(conn) for uuid in json.loads(differences)}
    uuids = OLD_INSTANCES.scalars(conn, **values, reported=reported or None)
    if not uuids:
        return 0
    # Earlier versions kept these rows for ever. The notice gives operators time to raise the retention.
    if (notice_age_us := NOTICE_AGE.scalar(conn)) is None:
        KEEP_NOTICE.run(conn)
        payload = {"older_than_days": values["age_us"] // 1_000_000 // DAY_SECONDS, "starts_in_days": NOTICE_DAYS}
        events.record(conn, "cluster", "cluster", NOTICE, payload, "warning")
        return 0
    if notice_age_us < NOTICE_DAYS * DAY_SECONDS * 1_000_000:
        return 0
    uuids = DELETE_INSTANCES.scalars(conn, **values, uuids=uuids)
    _delete(conn, "instance_tags", "instance_uuid", uuids)
    _delete(conn, "operations", "instance_uuid", uuids)
    return len(uuids)


def _delete_keys(conn: Connection, values: Record) -> int:
    batch = Batch(conn)
    for row in OLD_KEYS.run(conn, values):
        # Checks the age again, because a request may have reused the key meanwhile.
        idempotency.DELETE_EXPIRED.into(batch, namespace=row.namespace, key=row.idempotency_key)
    return sum(result.matched for result in batch.send())
