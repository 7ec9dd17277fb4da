"""Setting and removing a quota.

A growth learns whether its namespace has a quota while it holds its node's row. One that began before a new quota
was committed therefore does not count itself. `put` catches up with those:

| step | transaction                                | afterwards                                    |
|------|--------------------------------------------|-----------------------------------------------|
| 1    | writes the limits, and counts a new quota  | every later change is compared and counted    |
| 2    | locks and releases the row of each node    | every earlier change has ended                |
| 3    | counts again                               | the counters are exact                        |

After a crash between these steps, the repeated request or the reconciler's next pass makes the count.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.db.statements import Sql, to_json
from fleet.ledger.quotas import quota_counters
from fleet.ledger.records import events
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import Actor
from fleet.model.capacity.quota import Quota
from fleet.model.errors import Conflict, NoSuch

SET: Final = "namespace quota set"
REMOVED: Final = "namespace quota removed"
NODES_AT_ONCE: Final = 16  # creates avoid a locked node, so leave them the others

PUT = Sql("""
    INSERT INTO namespace_quotas (namespace, limits, used_resources, updated_at)
    VALUES (:namespace, :limits, '{{}}', {now}) {or_update} limits = :limits, updated_at = {now}
""")
NODES = Sql("SELECT node_id FROM scheduler_node_capacity ORDER BY node_id")
AWAIT_NODES = Sql("SELECT COUNT(*) FROM scheduler_node_capacity {by_primary_key} WHERE node_id IN :nodes {share}")

Limits = Mapping[str, int]


def put(db: Database, namespace: str, limits_from: Callable[[Limits], Limits], *, by: Actor) -> Quota:
    """Create or change a quota. `limits_from` gets the present limits under the lock, and may be called again."""

    def write(conn: Connection) -> Quota | None:
        if not namespaces.TOUCH.run(conn, name=namespace).rowcount:
            raise NoSuch("namespace")
        present = quota_counters.lock(conn, namespace)
        before = present.limits if present else {}
        after = limits_from(before)
        if after == before:
            return present
        PUT.run(conn, namespace=namespace, limits=to_json(after))
        if present is None:
            quota_counters.recount(conn, namespace)
        events.record(conn, "namespace", namespace, SET, {"before": before, "after": after}, by=by)
        return quota_counters.find(conn, namespace)

    def count(conn: Connection) -> Quota | None:
        quota_counters.recount(conn, namespace)
        return quota_counters.find(conn, namespace)

    quota = db.unit(write)
    if not db.is_dry_run:
        for node_ids in chunks(NODES.scalars(db), NODES_AT_ONCE):
            db.unit(partial(AWAIT_NODES.scalar, nodes=node_ids))
        quota = db.unit(count)
    if quota is None:
        raise Conflict("another request has removed the quota meanwhile")
    return quota


def remove(db: Database, namespace: str, *, check: Callable[[Limits], None] | None = None, by: Actor) -> Quota | None:
    """Return the quota as it was, or None if there is none. `check` gets its limits under the lock, and may refuse."""
    removed: Quota | None = None  # outlasts an attempt whose COMMIT got no reply

    def work(conn: Connection) -> None:
        nonlocal removed
        quota = quota_counters.lock(conn, namespace)
        if quota is not None:
            if check is not None:
                check(quota.limits)
            namespaces.DELETE_QUOTA.run(conn, name=namespace)
            events.record(conn, "namespace", namespace, REMOVED, {"before": quota.limits}, by=by)
            removed = quota

    db.unit(work)
    return removed
