"""Deletes rows that are past their retention time, oldest first and in small transactions.

Rows are found without locks and then deleted by key. A DELETE that searches would wait for rows that admissions write.
"""

import json
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.checks.event_counts import COUNT_EVENTS
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Record, Sql
from fleet.ledger.nodes.outages import EVACUATES_IN_OUTAGE
from fleet.ledger.records import events
from fleet.ledger.records.access import namespace_keys
from fleet.ledger.records.control_plane import leases, summaries
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.ledger.records.history import former_names
from fleet.ledger.records.history.usage import USAGE
from fleet.ledger.records.requests import idempotency
from fleet.ledger.records.snapshots.descents import MAY_HAVE_REPLACED
from fleet.model.access.actor import FLEET
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.power import power_events

BATCH = 500
BASES_BATCH = 20  # the base of 10,000 nodes is a thousand times as large as another row
BATCHES_MAX = 20  # for each kind of row in one sweep, which must end before the leader's lease does
DAY_SECONDS = 86_400
NOTICE_DAYS = 7
NOTICE = "deleted instances will be removed"

_OLDEST = "WHERE created_at < {now} - :age_us ORDER BY created_at LIMIT :batch"
OLD_KEYS = Sql(f"SELECT namespace, idempotency_key FROM idempotency_keys {_OLDEST}")
# The event that says why a guest is still off stays, because a maintenance spares the siblings of that guest.
_OLD_EVENT = """at < {now} - :age_us AND NOT (
    message IN :unrequested_stops
    AND COALESCE((SELECT i.state FROM instances i WHERE i.uuid = e.object_id), '') IN ('stopped', 'lost')
    AND id = (SELECT MAX(p.id) FROM events p
        WHERE p.object_type = e.object_type AND p.object_id = e.object_id AND p.message IN :power_events)
)"""
OLD_EVENTS = Sql(f"SELECT id, object_id FROM events e WHERE {_OLD_EVENT} ORDER BY at LIMIT :batch")
# By the index of times, each batch would pass all the audit entries that stay.
OLD_EVENTS_WITHOUT_AUTHOR = Sql(f"""
    SELECT id, object_id FROM events e FORCE INDEX (ix_events_done_by_id) WHERE actor IS NULL AND {_OLD_EVENT}
        AND id <= (SELECT MAX(id) FROM (
            SELECT id FROM events WHERE at < {{now}} - :age_us ORDER BY at DESC, id DESC LIMIT :batch) latest)
    ORDER BY id LIMIT :batch
""")
# Most events are of usage, so they need no index of their own: a mark moves through all events, once.
EVENTS_AFTER_MARK = Sql("""
    SELECT id, at, message FROM events FORCE INDEX (ix_events_at)
    WHERE (at > :at OR (at = :at AND id > :id)) AND at < {now} - :age_us ORDER BY at, id LIMIT :batch
""")
# A finished operation stays while something can still depend on it:
#   its instance is in error, lost or deleting  for a retry, and to tell whether a domain may exist
#   it is a failed clean-up                     for a retry
#   a charge names it                           the charge belongs to that move
#   a move of a task is stored as moving        the move reads its outcome from the operation
#   its instance's descent lacks it             nothing else says that the disk may have been replaced
_HAS_EXPIRED = "state IN ('done', 'failed', 'cancelled') AND finished_at < {now} - :age_us"
OLD_OPERATIONS = Sql(f"""
    SELECT uuid FROM operations o FORCE INDEX (ix_operations_state_created_at)
    WHERE {_HAS_EXPIRED} AND created_at < {{now}} - :age_us AND NOT (kind = 'clean' AND state = 'failed')
        AND COALESCE((SELECT i.state FROM instances i WHERE i.uuid = o.instance_uuid), '')
            NOT IN ('error', 'lost', 'deleting')
        AND (SELECT COUNT(*) FROM charges c WHERE c.instance_uuid = o.instance_uuid AND c.operation_uuid = o.uuid) = 0
        AND (SELECT COUNT(*) FROM task_moves m WHERE m.operation_id = o.uuid AND m.state = 'moving') = 0
        AND NOT ({MAY_HAVE_REPLACED} AND EXISTS (SELECT 1 FROM instances i
            WHERE i.uuid = o.instance_uuid AND i.state <> 'deleted' AND i.descent_at < o.created_at))
    LIMIT :batch
""")
# Checks again, because an operator may have retried one meanwhile.
DELETE_OPERATIONS = Sql(f"DELETE FROM operations WHERE uuid IN :uuids AND {_HAS_EXPIRED}")
# Without its evacuation, a node that is still dead would count against the automatic fencing of others again.
# The latest maintenance stays, because its nodes may still have to return.
OLD_TASKS = Sql(f"""
    SELECT id FROM tasks t WHERE finished_at < {{now}} - :age_us AND NOT EXISTS (
        SELECT 1 FROM nodes n JOIN scheduler_node_capacity c ON c.node_id = n.id WHERE {EVACUATES_IN_OUTAGE}
    ) AND id NOT IN (SELECT task_id FROM maintenance_nodes) LIMIT :batch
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
# stays while a node reports its domain: without the row, `rebuild-ledger` would restore the instance. The row of a
# recreated instance ties its snapshots to its successors.
OLD_INSTANCES = Sql("""
    SELECT uuid FROM instances i WHERE state = 'deleted' AND updated_at < {now} - :age_us [AND uuid NOT IN :reported]
        AND NOT EXISTS (SELECT 1 FROM charges c WHERE c.instance_uuid = i.uuid)
        AND (identity_uuid IS NULL OR NOT EXISTS (SELECT 1 FROM disk_snapshots s WHERE s.instance_uuid = i.uuid))
        AND NOT EXISTS (SELECT 1 FROM operations o WHERE o.instance_uuid = i.uuid
            AND (o.state IN ('pending', 'running') OR (o.kind = 'clean' AND o.state = 'failed')
                OR o.updated_at >= {now} - :age_us))
    ORDER BY updated_at LIMIT :batch
""")
DELETE_INSTANCES = Sql("""
    DELETE FROM instances WHERE uuid IN :uuids AND state = 'deleted' AND updated_at < {now} - :age_us
    RETURNING uuid, namespace, name
""")


def sweep(db: Database, lease: leases.LeaderLease, config: ClusterConfig) -> dict[str, int]:
    """Return the number of deleted rows of each kind, and the number of events that were `checked_for_usage`."""
    deleted = {}

    def run(kind: str, delete: Callable[[Connection, dict[str, Any]], int], seconds: int) -> None:
        values = {"age_us": seconds * 1_000_000, "batch": _batch_of(kind)}
        deleted[kind] = leases.in_batches(db, lease, lambda conn: delete(conn, values), _batch_of(kind), BATCHES_MAX)

    decisions_seconds = config.decisions_retention_days * DAY_SECONDS
    events_seconds = config.events_retention_days * DAY_SECONDS
    run("decisions", partial(_delete_oldest, "decisions"), decisions_seconds)
    # A base outlives its decisions by a day, so every stored decision can be replayed.
    run("decision_bases", partial(_delete_oldest, "decision_bases"), decisions_seconds + DAY_SECONDS)
    run("events", partial(_delete_events, OLD_EVENTS_WITHOUT_AUTHOR), events_seconds)
    run("audit_entries", partial(_delete_events, OLD_EVENTS), config.audit_days * DAY_SECONDS)
    if config.usage_days < config.events_retention_days:
        run("checked_for_usage", _delete_usage, config.usage_days * DAY_SECONDS)
    run("tasks", _delete_tasks, events_seconds)
    run("fencings", partial(_delete_oldest, "fencings"), events_seconds)
    run("operations", _delete_operations, events_seconds)
    # Users reach events and decisions through the instance, so it stays as long as they do.
    run("instances", _delete_instances, max(events_seconds, decisions_seconds))
    run("idempotency_keys", _delete_keys, idempotency.KEPT_SECONDS)
    run("expired_keys", namespace_keys.forget_expired_keys, namespace_keys.EXPIRED_KEPT_SECONDS)
    return deleted


def is_behind(deleted: Mapping[str, int]) -> bool:
    """Whether a sweep stopped at its limit."""
    return any(count >= _batch_of(kind) * BATCHES_MAX for kind, count in deleted.items())


def _batch_of(kind: str) -> int:
    return BASES_BATCH if kind == "decision_bases" else BATCH


def _delete(conn: Connection, table: str, column: str, keys: list[Any]) -> int:
    return Sql(f"DELETE FROM {table} WHERE {column} IN :keys").run(conn, keys=keys).rowcount if keys else 0


def _delete_oldest(table: str, conn: Connection, values: Record) -> int:
    return _delete(conn, table, "id", Sql(f"SELECT id FROM {table} {_OLDEST}").scalars(conn, **values))


def _delete_events(select: Sql, conn: Connection, values: Record) -> int:
    messages = {"unrequested_stops": power_events.UNREQUESTED_STOPS, "power_events": power_events.ALL}
    rows = select.all(conn, **values, **messages)
    count = _forget_events(conn, [row["id"] for row in rows])
    former_names.forget_unused(conn, {row["object_id"] for row in rows})
    return count


def _delete_usage(conn: Connection, values: Record) -> int:
    """Return the number of events that it has examined."""
    mark = summaries.get(conn, Subject.USAGE_RETENTION)
    rows = EVENTS_AFTER_MARK.all(conn, **values, **(mark.body if mark else {"at": 0, "id": 0}))
    if rows:
        _forget_events(conn, [row["id"] for row in rows if row["message"] == USAGE])
        summaries.store(conn, Subject.USAGE_RETENTION, {"at": rows[-1]["at"], "id": rows[-1]["id"]})
    return len(rows)


def _forget_events(conn: Connection, ids: list[int]) -> int:
    """Keep the counts in the same transaction, so that the metrics derived from events never decrease."""
    for row in EVENT_COUNTS.all(conn, ids=ids):
        KEEP_COUNT.run(conn, row)
    return _delete(conn, "events", "id", ids)


def _delete_operations(conn: Connection, values: Record) -> int:
    uuids = OLD_OPERATIONS.scalars(conn, **values)
    return DELETE_OPERATIONS.run(conn, values, uuids=uuids).rowcount if uuids else 0


def _delete_tasks(conn: Connection, values: Record) -> int:
    ids = OLD_TASKS.scalars(conn, **values)
    _delete(conn, "task_moves", "task_id", ids)
    return _delete(conn, "tasks", "id", ids)


def _delete_instances(conn: Connection, values: Record) -> int:
    reported = {uuid for differences in DIFFERENCES.scalars(conn) for uuid in json.loads(differences)}
    uuids = OLD_INSTANCES.scalars(conn, **values, reported=reported or None)
    if not uuids:
        return 0
    # The first removal is announced, so that operators have time to raise the retention.
    if (notice_age_us := NOTICE_AGE.scalar(conn)) is None:
        KEEP_NOTICE.run(conn)
        payload = {"older_than_days": values["age_us"] // 1_000_000 // DAY_SECONDS, "starts_in_days": NOTICE_DAYS}
        events.record(conn, "cluster", "cluster", NOTICE, payload, "warning", by=FLEET)
        return 0
    if notice_age_us < NOTICE_DAYS * DAY_SECONDS * 1_000_000:
        return 0
    removed = DELETE_INSTANCES.all(conn, **values, uuids=uuids)
    former_names.keep_last(conn, removed)
    uuids = [row["uuid"] for row in removed]
    _delete(conn, "instance_tags", "instance_uuid", uuids)
    _delete(conn, "instance_discs", "instance_uuid", uuids)
    _delete(conn, "operations", "instance_uuid", uuids)
    return len(uuids)


def _delete_keys(conn: Connection, values: Record) -> int:
    batch = Batch(conn)
    for row in OLD_KEYS.run(conn, values):
        # Checks the age again, because a request may have reused the key meanwhile.
        idempotency.DELETE_EXPIRED.into(batch, namespace=row.namespace, key=row.idempotency_key)
    return sum(result.matched for result in batch.send())
