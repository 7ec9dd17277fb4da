"""A `Reach` in SQL. A statement has `within`, and gets the values of `values_of`.

A list finds the rows of a tag in one of two ways. `FEW` has the numbers at which both take equally long.

| the tag is on            | the list reads                                        |
|--------------------------|-------------------------------------------------------|
| at most `FEW` instances  | all rows of these instances, and sorts them           |
| more                     | from its newest row, until a page of them has the tag |
"""

from collections.abc import Collection
from typing import Any, Final, Literal

from fleet.ledger.db.statements import Record, Source, Sql
from fleet.model.access.reach import Reach

Listed = Literal["instances", "operations", "snapshots"]
FEW: Final[dict[Listed, int]] = {"instances": 2000, "operations": 700, "snapshots": 1300}


def has_tag(instance_column: str) -> str:
    """IS TRUE keeps MariaDB from making a join of it, which would give up the order of the list's index."""
    return f"""[AND EXISTS (SELECT 1 FROM instance_tags reached FORCE INDEX (PRIMARY)
        WHERE reached.tag = :reach_tag AND reached.instance_uuid = {instance_column}
            AND reached.value = COALESCE(:reach_value, reached.value)) IS TRUE]"""


def within(namespace_column: str, instance_column: str) -> str:
    return f"[AND {namespace_column} = :namespace] {has_tag(instance_column)}"


_TAGGED = "instance_tags tagged FORCE INDEX (ix_instance_tags_tag_value)"
_IS_TAGGED = "tagged.tag = :rare_tag [AND tagged.value = :reach_value]"
HAS_MANY = Sql(f"SELECT 1 FROM {_TAGGED} WHERE {_IS_TAGGED} LIMIT 1 OFFSET :few")
_INSTANCES = f"SELECT uuid FROM instances i WHERE uuid IN :uuids {within('i.namespace', 'i.uuid')}"
INSTANCES = Sql(_INSTANCES)
UUIDS = Sql(f"""
    {_INSTANCES}
    UNION ALL SELECT uuid FROM operations o WHERE uuid IN :uuids {within("o.namespace", "o.instance_uuid")}
    UNION ALL SELECT uuid FROM disk_snapshots s WHERE uuid IN :uuids {within("s.namespace", "s.instance_uuid")}
""")


def from_tagged(table: str, instance_column: str) -> str:
    """Return a FROM and the start of its WHERE that find the rows of `table` through the tagged instances."""
    return f"FROM {_TAGGED} {{straight_join}} {table} ON {instance_column} = tagged.instance_uuid WHERE {_IS_TAGGED}"


def values_of(reach: Reach | None) -> dict[str, str | None]:
    tag = reach.tag if reach else None
    return {
        "namespace": reach.namespace if reach else None,
        "reach_tag": tag.key if tag else None,
        "reach_value": tag.value if tag else None,
    }


def if_rare(source: Source, listed: Listed, values: Record) -> dict[str, Any] | None:
    """Return the values for a statement with `from_tagged`, which needs no `has_tag`. None: the tag is not rare."""
    of_tagged = {**values, "rare_tag": values["reach_tag"], "reach_tag": None}
    is_rare = values["reach_tag"] is not None and HAS_MANY.first(source, **of_tagged, few=FEW[listed]) is None
    return of_tagged if is_rare else None


def has_instance(source: Source, reach: Reach | None, uuid: str) -> bool:
    """A deleted instance counts."""
    return INSTANCES.first(source, **values_of(reach), uuids=[uuid]) is not None


def among(source: Source, reach: Reach | None, uuids: Collection[str]) -> set[str]:
    """Return those that are the uuid of an instance, an operation or a snapshot within the reach."""
    return set(UUIDS.scalars(source, **values_of(reach), uuids=uuids)) if uuids else set()
