"""Shared storage: nodes with the same `NODE_STORAGE` have one disk counter, in which each disk counts once.

A node's own row still sums its own charges. The storage's row is derived from the rows of its nodes: a transaction
that changes one of them locks the storage after the nodes, and recounts it before it commits (`totals.py`).
A recount reads all nodes of the storage, so a guarded create only adds its disk (`take`). That is exact: the new disk
has no second charge, and its node is counted, so the storage's total stays.

Each node compares the shared counter with its own limit, so a node that measures wrongly does not block the others.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from sqlalchemy import Connection

from fleet.ledger.db.statements import Batch, Record, Sql
from fleet.ledger.plan import Growth
from fleet.model.capacity.resources import DimensionFigure

LOCK = Sql("INSERT INTO storages (name, updated_at) VALUES (:name, {now}) {or_update} name = name")
READ = Sql("""
    SELECT s.used_disk_gb, EXISTS (
        SELECT 1 FROM charges ch JOIN scheduler_node_capacity c ON c.node_id = ch.node_id
        WHERE ch.instance_uuid = :instance_uuid AND ch.role = 'primary' AND c.storage = s.name) AS holds_disk
    FROM storages s WHERE s.name = :name
""")
# Both nodes of a move inside the storage hold the disk. An incoming charge is always pending, which narrows the search.
_TWICE = """(
    SELECT COALESCE(SUM(CASE WHEN i.disk_gb < p.disk_gb THEN i.disk_gb ELSE p.disk_gb END), 0)
    FROM scheduler_node_capacity ci JOIN charges i ON i.node_id = ci.node_id AND i.role = 'incoming'
    JOIN charges p ON p.instance_uuid = i.instance_uuid AND p.role = 'primary'
    JOIN scheduler_node_capacity cp ON cp.node_id = p.node_id
    WHERE ci.storage = s.name AND ci.pending_disk_gb > 0 AND cp.storage = s.name)"""
SUMS = Sql(f"""
    SELECT s.name, s.used_disk_gb, s.pending_disk_gb, s.total_disk_gb, {_TWICE} AS twice,
        COALESCE(SUM(c.used_disk_gb), 0) AS used, COALESCE(SUM(c.pending_disk_gb), 0) AS pending,
        MAX(CASE WHEN c.counted = 1 THEN COALESCE(c.limit_disk_gb, 0) END) AS offered
    FROM storages s LEFT JOIN scheduler_node_capacity c ON c.storage = s.name
    [WHERE s.name = :name] GROUP BY s.name ORDER BY s.name
""")
SET = Sql("""
    UPDATE storages SET used_disk_gb = :used_disk_gb, pending_disk_gb = :pending_disk_gb,
        total_disk_gb = :total_disk_gb, updated_at = {now}
    WHERE name = :name
""")
# LENGTH keeps the database on the primary key.
MOUNTS = Sql("""
    SELECT node_id, storage, limit_disk_gb FROM scheduler_node_capacity WHERE node_id IN :nodes AND LENGTH(storage) > 0
""")
_ADD = """
    UPDATE storages SET used_disk_gb = used_disk_gb + :disk_gb, pending_disk_gb = pending_disk_gb + :disk_gb,
        updated_at = {now}
    WHERE name = :name
"""
ADD = Sql(_ADD)
GUARD = Sql(_ADD + "[AND :limit_gb >= used_disk_gb + :disk_gb]")


class Mount(NamedTuple):
    """The shared storage of a node, and that node's limit for it."""

    storage: str
    limit_gb: int | None


def take(conn: Connection, disks: Sequence[tuple[Mount, int]]) -> list[bool]:
    """Run the guard for new disks of these sizes in GiB, and return which of them have room. Earlier disks go first."""
    has_room: dict[int, bool] = {}
    batch = Batch(conn)
    for name in sorted({mount.storage for mount, _ in disks}):
        own = {index: disk for index, disk in enumerate(disks) if disk[0].storage == name}
        if len(own) > 1 and _take_sum(batch, name, own.values()):
            has_room |= dict.fromkeys(own, True)
            continue
        for mount, disk_gb in own.values():
            GUARD.into(batch, name=name, limit_gb=mount.limit_gb, disk_gb=disk_gb)
        has_room |= {index: result.matched == 1 for index, result in zip(own, batch.send(), strict=True)}
    return [has_room[index] for index in range(len(disks))]


def _take_sum(batch: Batch, name: str, disks: Collection[tuple[Mount, int]]) -> bool:
    """Unless the storage is nearly full, all disks fit below the lowest of their limits."""
    lowest_gb = min((mount.limit_gb for mount, _ in disks if mount.limit_gb is not None), default=None)
    GUARD.into(batch, name=name, limit_gb=lowest_gb, disk_gb=sum(disk_gb for _, disk_gb in disks))
    return batch.send()[0].matched == 1


def lock(conn: Connection, names: Iterable[str]) -> None:
    """Lock storages in the order of their names. The first lock creates the row."""
    for name in sorted(names):
        LOCK.run(conn, name=name)


def check(conn: Connection, node: Record, growth: Growth) -> DimensionFigure:
    """Compare a growth with the shared counter. A disk that is on the storage already adds only its increase."""
    used, holds_disk = READ.one(conn, name=node["storage"], instance_uuid=growth.instance_uuid).values()
    added = (growth.paid if holds_disk else growth.added).disk_gb
    checked = added > 0 or not holds_disk
    return DimensionFigure.of("disk_gb", limit=node["limit_disk_gb"], used=used, requested=added, checked=checked)


def figures(conn: Connection, name: str | None = None) -> dict[str, dict[str, tuple[int, int]]]:
    """Return `{column: (stored, expected)}` of every storage, or of one, by name."""
    found = {}
    for row in SUMS.run(conn, name=name):
        used = max(0, int(row.used - row.twice))
        found[row.name] = {
            "used_disk_gb": (row.used_disk_gb, used),
            "pending_disk_gb": (row.pending_disk_gb, max(0, int(row.pending - row.twice))),
            "total_disk_gb": (row.total_disk_gb, used if row.offered is None else int(row.offered)),
        }
    return found


def recount(conn: Connection, name: str) -> dict[str, tuple[int, int]]:
    """Lock a storage and set its row to what its nodes hold. Return its figures as `(before, after)`."""
    lock(conn, [name])
    found = figures(conn, name)[name]
    if any(before != after for before, after in found.values()):
        SET.run(conn, {column: after for column, (_, after) in found.items()}, name=name)
    return found
