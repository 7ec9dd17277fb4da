"""The counters of what has left a node since its sample began (`model/capacity/departures.py`).

They mirror `pending.py`.
The statement that credits the node adds to them, so a release costs no further round trip. A sample need not reset
them: they count only while `departed_at` lies between the beginning of the sample and the present.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from typing import Final

from fleet.ledger.db.statements import Record, Source, Sql, each
from fleet.model.capacity.departures import Departed
from fleet.model.capacity.resources import Amounts

RECENT_MAX: Final = 100  # nodes; the others wait for their next sample

_NAMES: Final = [field.name for field in fields(Departed)]
_COUNTS: Final = "departed_at BETWEEN sample_at AND {now}"
# For an UPDATE of the capacity row. MariaDB assigns from left to right, so the time comes last.
ADD: Final = f"""{each(f"departed_# = CASE WHEN {_COUNTS} THEN departed_# ELSE 0 END + :departed_#", _NAMES)},
    departed_at = {{now}}"""
# For a SELECT, in which `c` is the capacity row.
COLUMNS: Final = f"c.departed_at BETWEEN c.sample_at AND {{now}} AS has_departures, {each('c.departed_#', _NAMES)}"
# `updated_at` has the index.
RECENT = Sql(f"""
    SELECT node_id, storage, departed_at AS at_us, {each("departed_#", _NAMES)} FROM scheduler_node_capacity
    WHERE updated_at > :since AND departed_at > :since AND departed_at <= {{now}}
    ORDER BY departed_at DESC LIMIT {RECENT_MAX}
""")
ON_STORAGES = Sql(f"SELECT node_id FROM scheduler_node_capacity WHERE storage IN :names LIMIT {RECENT_MAX}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Departure:
    """The latest from one node, with the sums until then."""

    node_id: int
    storage: str
    at_us: int
    departed: Departed


def values_for_add(amounts: Amounts, was_pending: Amounts, *, frees_disk: bool) -> dict[str, int]:
    sampled = (amounts - was_pending).floored()
    return {
        "departed_cpus": amounts.cpus,
        "departed_memory_mb": amounts.memory_mb,
        "departed_sampled_memory_mb": sampled.memory_mb,
        "departed_sampled_disk_gb": sampled.disk_gb if frees_disk else 0,
    }


def recent(source: Source, since_us: int) -> set[Departure]:
    return {
        Departure(node_id=row["node_id"], storage=row["storage"], at_us=row["at_us"], departed=_departed(row))
        for row in RECENT.all(source, since=since_us)
    }


def concerned_nodes(source: Source, departures: Collection[Departure]) -> list[int]:
    """Return the ids of their nodes, and of the other nodes that measure a shared disk which they have freed."""
    node_ids = {departure.node_id for departure in departures}
    names = {departure.storage for departure in departures if departure.storage and departure.departed.sampled_disk_gb}
    if names:
        node_ids.update(ON_STORAGES.scalars(source, names=names))
    return sorted(node_ids)


def by_node(source: Source, rows: Sequence[Record]) -> Mapping[int, Departed]:
    """Return what the samples of these nodes lack. The rows have `COLUMNS`, `node_id`, `storage` and `sample_at`."""
    found = {row["node_id"]: _departed(row) for row in rows if row["has_departures"]}
    sharing = [row for row in rows if row["storage"]]
    if not sharing:
        return found
    latest = recent(source, min(row["sample_at"] for row in sharing) - 1)
    for row in sharing:
        freed_gb = sum(
            departure.departed.sampled_disk_gb
            for departure in latest
            if departure.storage == row["storage"] and departure.at_us >= row["sample_at"]
        )
        if freed_gb:
            found[row["node_id"]] = replace(found.get(row["node_id"], Departed()), sampled_disk_gb=freed_gb)
    return found


def _departed(row: Record) -> Departed:
    return Departed(**{name: row[f"departed_{name}"] for name in _NAMES})
