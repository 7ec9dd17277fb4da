"""The names that instances have lost by a rename, or with their row. A name stays while its instance has events."""

from collections.abc import Collection
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.statements import Batch, Record, Source, Sql

KEEP: Final = Sql("""
    INSERT INTO former_names (name, instance_uuid, namespace, is_last) VALUES (:name, :uuid, :namespace, :is_last)
    {or_update} is_last = :is_last
""")
NAMED: Final = Sql("""
    SELECT instance_uuid FROM former_names f WHERE name = :name [AND namespace = :namespace]
    ORDER BY (SELECT MAX(id) FROM events e WHERE e.object_type = 'instance' AND e.object_id = f.instance_uuid) DESC
    LIMIT :limit
""")
LAST: Final = Sql("""
    SELECT instance_uuid AS uuid, namespace, name FROM former_names WHERE instance_uuid IN :uuids AND is_last = 1
""")
WITHOUT_EVENTS: Final = Sql("""
    SELECT DISTINCT instance_uuid FROM former_names f WHERE instance_uuid IN :uuids
        AND NOT EXISTS (SELECT 1 FROM events e WHERE e.object_type = 'instance' AND e.object_id = f.instance_uuid)
""")
DELETE: Final = Sql("DELETE FROM former_names WHERE instance_uuid IN :uuids")


def keep_last(conn: Connection, removed: Collection[Record]) -> None:
    """Each of the `removed` rows of instances has `uuid`, `namespace` and `name`."""
    batch = Batch(conn)
    for row in removed:
        KEEP.into(batch, row, is_last=True)
    batch.send()
    forget_unused(conn, [row["uuid"] for row in removed])


def forget_unused(conn: Connection, uuids: Collection[str]) -> None:
    unused = WITHOUT_EVENTS.scalars(conn, uuids=uuids) if uuids else []
    if unused:
        DELETE.run(conn, uuids=unused)


def instances_named(source: Source, namespace: str | None, name: str, limit: int) -> list[str]:
    """Return the uuids of those with the latest events."""
    return NAMED.scalars(source, namespace=namespace, name=name, limit=limit)
