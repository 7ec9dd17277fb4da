"""A `Reach` in SQL. A statement has `within`, and gets the values of `values_of`.

A list finds the rows of a tag in one of three ways. `FEW` and `SOME` are the numbers at which two take equally long.

| the tag is on           | the list reads                                                             |
|-------------------------|----------------------------------------------------------------------------|
| at most `FEW` instances | all rows of these instances, and sorts them                                |
| at most `SOME`          | their uuids, and then from its newest row until the page is full           |
| more                    | from its newest row until the page is full, and looks up the tag for each  |

The list of instances has only the first way and the last.
"""

from collections.abc import Collection
from typing import Any, Final, Literal

from fleet.ledger.db.statements import Record, Source, Sql
from fleet.model.access.reach import Reach

Listed = Literal["instances", "operations", "snapshots"]
FEW: Final[dict[Listed, int]] = {"instances": 2000, "operations": 650, "snapshots": 550}
SOME: Final = 2500


def has_tag(instance_column: str) -> str:
    """IS TRUE keeps MariaDB from making a join of it, which would give up the order of the list's index."""
    return f"""[AND EXISTS (SELECT 1 FROM instance_tags reached FORCE INDEX (PRIMARY)
        WHERE reached.tag = :reach_tag AND reached.instance_uuid = {instance_column}
            AND reached.value = COALESCE(:reach_value, reached.value)) IS TRUE]"""


def within(namespace_column: str, instance_column: str) -> str:
    return f"[AND {namespace_column} = :namespace] {has_tag(instance_column)}"


_TAGGED = "instance_tags tagged FORCE INDEX (ix_instance_tags_tag_value)"
_IS_TAGGED = "tagged.tag = :rare_tag [AND tagged.value = :reach_value]"
COUNT_TAGGED = Sql(f"SELECT COUNT(*) FROM (SELECT 1 FROM {_TAGGED} WHERE {_IS_TAGGED} LIMIT :limit) counted")
_READ_SUBQUERY_ONCE = "optimizer_switch = 'in_to_exists=off,subquery_cache=off'"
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
    is_rare = values["reach_tag"] is not None and _count_tagged(source, values, FEW[listed] + 1) <= FEW[listed]
    return _of_tagged(values) if is_rare else None


def _of_tagged(values: Record) -> dict[str, Any]:
    return {**values, "rare_tag": values["reach_tag"], "reach_tag": None}


def _count_tagged(source: Source, values: Record, limit: int) -> int:
    return int(COUNT_TAGGED.scalar(source, **_of_tagged(values) | {"limit": limit}))


class PageOfTag:
    """The statements of the three ways. Each finds the uuids of the page in an index, and reads only their rows.

    `rows` selects the rows whose uuid is `IN #`. `by_instance` and `by_namespace` name the table as `alias`, with an
    index. `matches` has `within` and the list's other filters.
    """

    def __init__(
        self, listed: Listed, rows: str, *, alias: str, by_instance: str, by_namespace: str, matches: str
    ) -> None:
        def statement(source: str, setting: str = "") -> Sql:
            page = f"SELECT uuid {source} {matches} ORDER BY created_at DESC, uuid DESC LIMIT :limit"
            return Sql(rows.replace("#", f"(SELECT uuid FROM ({page}) page)"), setting)

        instance = f"{alias}.instance_uuid"
        is_tagged = f"({instance} IN (SELECT instance_uuid FROM {_TAGGED} WHERE {_IS_TAGGED})) IS TRUE"
        self._listed: Listed = listed
        self.of_few = statement(from_tagged(by_instance, instance))
        self.of_some = statement(f"FROM {by_namespace} WHERE {is_tagged}", _READ_SUBQUERY_ONCE)
        self.of_many = statement(f"FROM {by_namespace} WHERE 1 = 1")

    def all(self, source: Source, values: Record) -> list[dict[str, Any]]:
        tagged = _count_tagged(source, values, SOME + 1)
        if tagged > SOME:
            return self.of_many.all(source, **values)
        statement = self.of_few if tagged <= FEW[self._listed] else self.of_some
        return statement.all(source, **_of_tagged(values))


def has_instance(source: Source, reach: Reach | None, uuid: str) -> bool:
    """A deleted instance counts."""
    return INSTANCES.first(source, **values_of(reach), uuids=[uuid]) is not None


def among(source: Source, reach: Reach | None, uuids: Collection[str]) -> set[str]:
    """Return those that are the uuid of an instance, an operation or a snapshot within the reach."""
    return set(UUIDS.scalars(source, **values_of(reach), uuids=uuids)) if uuids else set()
