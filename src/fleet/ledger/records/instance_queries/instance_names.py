"""Keeps a name unique in its namespace, for a request that asks for that, and for all under UNIQUE_NAMES.

Every transaction that gives an instance a name holds its namespace's row with a shared lock. One that needs a unique
name locks the row exclusively, so it sees every name that was given before it, also by a request that did not ask.

There is no unique index, because twins are legal: those from before the setting stay, and the recovery of a ledger
records each guest under the name that its domain has.
"""

from collections.abc import Collection, Sequence

from sqlalchemy import Connection

from fleet.ledger.db.statements import Batch, Source, Sql
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.instances import NewInstance
from fleet.model.errors import NameTaken
from fleet.model.lifecycle import InstanceState

HOLDER = Sql("""
    SELECT uuid, state FROM instances
    WHERE namespace = :namespace AND name = :name AND state <> 'deleted' [AND uuid <> :besides] LIMIT 1
""")
TAKEN = Sql("""
    SELECT DISTINCT namespace, name FROM instances
    WHERE namespace IN :namespaces AND name IN :names AND state <> 'deleted'
""")
TWINS = Sql("""
    SELECT namespace, name FROM instances WHERE state <> 'deleted'
    GROUP BY namespace, name HAVING COUNT(*) > 1 ORDER BY namespace, name LIMIT :limit
""")

QualifiedName = tuple[str, str]  # namespace and name


def holder(source: Source, namespace: str, name: str, besides: str | None = None) -> str | None:
    """Return the uuid of an instance that has the name."""
    uuid: str | None = HOLDER.scalar(source, namespace=namespace, name=name, besides=besides)
    return uuid


def require_free(source: Source, namespace: str, name: str, besides: str | None = None) -> None:
    found = HOLDER.first(source, namespace=namespace, name=name, besides=besides)
    if found is None:
        return
    problem = f"namespace {namespace} already has an instance named {name} ({found['uuid']})"
    if found["state"] == InstanceState.DELETING:
        problem += ", until its delete has ended"
    raise NameTaken(problem, instance_uuid=found["uuid"])


def reserve(conn: Connection, namespace: str, name: str) -> None:
    """Raise NameTaken, or keep the name free until the transaction ends."""
    namespaces.TOUCH.run(conn, name=namespace)
    require_free(conn, namespace, name)


def taken(source: Source, names: Collection[QualifiedName]) -> set[QualifiedName]:
    """Return the names that an instance has."""
    rows = TAKEN.all(source, **_lists(names)) if names else []
    return {(row["namespace"], row["name"]) for row in rows}.intersection(names)


def twins(source: Source, limit: int) -> list[QualifiedName]:
    """Return the names that several instances have."""
    return [(row["namespace"], row["name"]) for row in TWINS.all(source, limit=limit)]


def reserve_all(batch: Batch, creates: Sequence[NewInstance]) -> bool:
    """Like `reserve`, for the creates that ask for it. Return whether all their names are free. May send the batch."""
    given: set[QualifiedName] = set()
    wanted = set()
    for new in creates:
        name = (new.namespace, new.request.name)
        if new.request.unique_name:
            if name in given:
                return False
            wanted.add(name)
        given.add(name)
    if not wanted:
        return True
    # The shared locks come now too: two batches would deadlock if each took its exclusive locks first.
    exclusive = {namespace for namespace, _ in wanted}
    for namespace in sorted({new.namespace for new in creates}):
        lock = namespaces.TOUCH if namespace in exclusive else namespaces.HOLD
        lock.into(batch, name=namespace)
    TAKEN.into(batch, _lists(wanted))
    return wanted.isdisjoint(tuple(row) for row in batch.send()[-1].rows)


def _lists(names: Collection[QualifiedName]) -> dict[str, set[str]]:
    return {"namespaces": {namespace for namespace, _ in names}, "names": {name for _, name in names}}
