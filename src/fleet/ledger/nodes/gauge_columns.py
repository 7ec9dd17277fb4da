"""What the metrics show of each node, as columns.

A scrape reads every node, and the driver's rows, joins and `JSON_ARRAY` would each cost more than the values do. So a
page is a range of node ids, and each table sends that range as one text: its values in JSON, separated by commas.
"""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import compress
from typing import Any, Final

from pydantic_core import SchemaValidator, core_schema, from_json
from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import supplies
from fleet.model.capacity.resources import CELL_RESERVE, CELL_VCPUS, DIMENSIONS

IDS_PER_PAGE = 2500
_LONG_TEXT: Final = "group_concat_max_len = 16777216"  # MariaDB cuts a longer text

Columns = Mapping[str, Sequence[Any]]


class _ColumnQuery:
    """Each expression must give JSON. It must not be NULL, which `CONCAT_WS` skips."""

    def __init__(self, rows: str, **expressions: str) -> None:
        self._names = list(expressions)
        select = f"SELECT GROUP_CONCAT(CONCAT_WS(',', {', '.join(expressions.values())})) FROM {rows}"
        self._sql = Sql(select, _LONG_TEXT)

    def read(self, conn: Connection, **bound: Any) -> dict[str, list[Any]]:
        values = from_json(f"[{self._sql.scalar(conn, **bound) or ''}]")
        return {name: values[at :: len(self._names)] for at, name in enumerate(self._names)}


def _nullable(expression: str) -> str:
    return f"IFNULL({expression}, 'null')"


NEXT_ID = Sql("SELECT id FROM nodes {by_primary_key} WHERE id > :after AND state <> 'deleted' ORDER BY id LIMIT 1")
NODES = _ColumnQuery(
    "nodes {by_primary_key} WHERE id BETWEEN :first AND :last AND state <> 'deleted'",
    id="id",
    **{name: f"JSON_QUOTE({name})" for name in ("name", "state", "scheduling")},
    failing="IFNULL(ranks_last_until > {now}, 0)",
    emulated=_nullable("JSON_EXTRACT(worker, '$.emulated')"),
    has_differences="IFNULL(LENGTH(domain_differences) > 2, 0)",
)
SAMPLES = _ColumnQuery(
    "node_metrics WHERE node_id BETWEEN :first AND :last",
    id="node_id",
    sample_version="updated_at",
    memory_available=_nullable("memory_available"),
    lacks_disk="disk_total_gb IS NULL",
)
# On a shared storage, the used disk is that of the whole storage.
COUNTERS = _ColumnQuery(
    "scheduler_node_capacity c LEFT JOIN storages s ON s.name = c.storage WHERE c.node_id BETWEEN :first AND :last",
    id="c.node_id",
    **{f"limit_{name}": _nullable(f"c.limit_{name}") for name in DIMENSIONS},
    **{name: f"c.{name}" for name in ("used_cpus", "used_memory_mb", "used_instances")},
    used_disk_gb="IFNULL(s.used_disk_gb, c.used_disk_gb)",
    **{name: f"c.{name}" for name in ("sleepy_memory_mb", "expected_demand", "counted")},
    **{name: _nullable(f"c.{name}") for name in ("cpu_load_1", "cpu_schedulable")},
    sample_age_us="{now} - c.sample_at",
)
METRICS = Sql("SELECT node_id, metrics FROM node_metrics WHERE node_id IN :ids")
DIFFERENCES = Sql("SELECT id, domain_differences FROM nodes WHERE id IN :ids")
SUPPLY_SUMS = Sql(f"""
    SELECT JSON_ARRAY(r.node_id, r.name, SUM(r.total), SUM(COALESCE(s.used, r.used)))
    FROM node_resources r {supplies.WITH_SHARED}
    WHERE r.node_id BETWEEN :first AND :last AND (r.declared_by <> '' OR r.used > 0) AND NOT {supplies.IS_GPUS}
    GROUP BY r.node_id, r.name
""")


@dataclass(frozen=True, slots=True)
class Page:
    nodes: Columns  # those of the three queries, `metrics` and `differences`; None where a table lacks the node
    supplies: Mapping[str, Mapping[str, tuple[int, int]]]  # the total and the use, by resource and then by node


class SampleCache:
    """Some metrics of each node's sample. Every use compares the versions, so it is never stale.

    A node sends a sample once a minute, and Prometheus scrapes four times as often. Threads may share the cache.
    """

    def __init__(self, wanted: Iterable[str]) -> None:
        # This parser builds no objects for the other metrics, which are most.
        fields = dict.fromkeys(wanted, core_schema.typed_dict_field(core_schema.any_schema()))
        self._parser = SchemaValidator(core_schema.typed_dict_schema(fields, total=False))
        self._by_node: dict[int, tuple[int | None, Mapping[str, Any]]] = {}

    def read(self, conn: Connection, versions: Mapping[int, int | None]) -> list[Mapping[str, Any]]:
        known = {node_id: self._by_node.get(node_id, (None, {})) for node_id in versions}
        changed = [node_id for node_id, version in versions.items() if known[node_id][0] != version]
        rows: Sequence[Any] = METRICS.run(conn, ids=changed).all() if changed else ()
        texts = dict(rows)
        for node_id in changed:
            known[node_id] = (versions[node_id], self._parser.validate_json(texts.get(node_id, "{}")))
        self._by_node.update(known)
        return [metrics for _, metrics in known.values()]

    def keep_only(self, node_ids: set[int]) -> None:
        for node_id in set(self._by_node) - node_ids:
            self._by_node.pop(node_id, None)


def pages(db: Database, samples: SampleCache) -> Iterator[Page]:
    seen: set[int] = set()
    last = 0
    while (first := NEXT_ID.scalar(db, after=last)) is not None:
        last = first + IDS_PER_PAGE - 1
        with db.read() as conn:
            page = _page(conn, first, last, samples)
        seen.update(page.nodes["id"])
        yield page
    samples.keep_only(seen)


def where(columns: Columns, mask: Sequence[bool]) -> Columns:
    return columns if all(mask) else {name: list(compress(values, mask)) for name, values in columns.items()}


def _page(conn: Connection, first: int, last: int, samples: SampleCache) -> Page:
    nodes = NODES.read(conn, first=first, last=last)
    ids = nodes["id"]
    nodes |= _aligned(SAMPLES.read(conn, first=first, last=last), ids)
    nodes |= _aligned(COUNTERS.read(conn, first=first, last=last), ids)

    nodes["metrics"] = samples.read(conn, dict(zip(ids, nodes["sample_version"], strict=True)))
    differing = list(compress(ids, nodes["has_differences"]))
    rows = DIFFERENCES.all(conn, ids=differing) if differing else ()
    differences = {row["id"]: len(json.loads(row["domain_differences"] or "{}")) for row in rows}
    nodes["differences"] = [differences.get(node_id, 0) for node_id in ids]

    names = dict(zip(ids, nodes["name"], strict=True))
    sums: dict[str, dict[str, tuple[int, int]]] = {}
    for node_id, resource, total, used in map(from_json, SUPPLY_SUMS.scalars(conn, first=first, last=last)):
        if node_id in names and resource not in {CELL_RESERVE, CELL_VCPUS}:  # their totals are no limits
            sums.setdefault(resource, {})[names[node_id]] = (total, used)
    return Page(nodes, sums)


def _aligned(columns: dict[str, list[Any]], ids: list[int]) -> dict[str, list[Any]]:
    """Return the columns in the order of `ids`, as a left join would."""
    present = columns.pop("id")
    if present == ids:
        return columns
    positions = {node_id: at for at, node_id in enumerate(present)}
    order = list(map(positions.get, ids))
    return {name: [None if at is None else values[at] for at in order] for name, values in columns.items()}
