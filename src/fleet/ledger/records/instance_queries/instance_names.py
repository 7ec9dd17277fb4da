"""Keeps a name unique in its namespace.

A transaction that gives an instance a name locks its namespace's row exclusively, and only then reads who has the name.
A create sends both statements together with its rows, so the check costs no round trip.

There is no unique index, because twins are legal: those of earlier releases stay, and the recovery of a ledger
records each guest under the name that its domain has.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence

from fleet.ledger.db.statements import Batch, Source, Sql
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.instances import NewInstance
from fleet.model.errors import NameTaken
from fleet.model.lifecycle import InstanceState

HOLDER = Sql("""
    SELECT uuid, state FROM instances
    WHERE namespace = :namespace AND name = :name AND state <> 'deleted' [AND uuid <> :besides] LIMIT 1
""")
ANY_HOLDER = Sql("""
    SELECT namespace, name, uuid, state FROM instances
    WHERE namespace = :namespace AND name IN :names AND state <> 'deleted' LIMIT 1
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
    if found is not None:
        raise refusal(namespace, name, found["uuid"], found["state"])


def refusal(namespace: str, name: str, holder_uuid: str, holder_state: str) -> NameTaken:
    problem = f"namespace {namespace} already has an instance named {name} ({holder_uuid})"
    if holder_state == InstanceState.DELETING:
        problem += ", until its delete has ended"
    return NameTaken(problem, instance_uuid=holder_uuid)


def taken(source: Source, names: Collection[QualifiedName]) -> set[QualifiedName]:
    """Return the names that an instance has."""
    rows = TAKEN.all(source, **_lists(names)) if names else []
    return {(row["namespace"], row["name"]) for row in rows}.intersection(names)


def twins(source: Source, limit: int) -> list[QualifiedName]:
    """Return the names that several instances have."""
    return [(row["namespace"], row["name"]) for row in TWINS.all(source, limit=limit)]


def lock_namespaces(batch: Batch, creates: Sequence[NewInstance]) -> None:
    """Must precede each shared lock on these rows: two transactions that both raise theirs would deadlock."""
    if any(new.needs_free_name for new in creates):
        for namespace in sorted({new.namespace for new in creates}):
            namespaces.TOUCH.into(batch, name=namespace)


def read_holders(batch: Batch, creates: Sequence[NewInstance]) -> range:
    """Return the positions of the reads. A row that one of them finds has the arguments of `refusal`."""
    names = defaultdict[str, set[str]](set)
    for new in creates:
        if new.needs_free_name:
            names[new.namespace].add(new.request.name)
    first = len(batch)
    for namespace, wanted in names.items():
        ANY_HOLDER.into(batch, namespace=namespace, names=wanted)
    return range(first, len(batch))


def repeats_a_name(creates: Sequence[NewInstance]) -> bool:
    names = [(new.namespace, new.request.name) for new in creates if new.needs_free_name]
    return len(set(names)) < len(names)


def _lists(names: Collection[QualifiedName]) -> dict[str, set[str]]:
    return {"namespaces": {namespace for namespace, _ in names}, "names": {name for _, name in names}}
