"""Finds the **watchers** of a tag: the instances whose rules or `require_*` tags refer to it.

`rule_watches` has a row for each search of each watcher. It only narrows a read down; the stored request is the truth.
A change of rules must call `relist`.
"""

import hashlib
import json
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Insert, Record, Source, Sql, to_json
from fleet.model.errors import InvalidRequest
from fleet.model.scheduling.affinity import AffinitySpec, parse_affinity
from fleet.model.scheduling.neighbour_rules import NeighbourRules, Tag, matching_tags
from fleet.model.scheduling.rules import Node, parse_rules

ROWS_PER_STEP = 500

_PARTS = ("placement_rules", "affinity", "metadata.affinity")
_EXTRACTED = [f"JSON_EXTRACT(i.request, '$.{part}')" for part in _PARTS]
RULES = f"JSON_ARRAY({', '.join(_EXTRACTED)}) AS rules"
HAS_RULES = f"COALESCE({', '.join(_EXTRACTED)}) IS NOT NULL"
_PLACED = f"""
    SELECT i.uuid, i.name, JSON_EXTRACT(i.request, '$.tags') AS tags, {RULES}, p.node_id, m.node_id AS incoming_id
    FROM {{source}} JOIN charges p ON p.instance_uuid = i.uuid AND p.role = 'primary'
        LEFT JOIN charges m ON m.instance_uuid = i.uuid AND m.role = 'incoming'
    WHERE i.state NOT IN ('deleting', 'deleted')
"""
_WATCHERS = """(SELECT DISTINCT instance_uuid FROM rule_watches WHERE tag_digest IN :digests) w
    JOIN instances i ON i.uuid = w.instance_uuid"""
WATCHERS = Sql(f"{_PLACED.format(source=_WATCHERS)} [LIMIT :limit]")
ON_NODES = Sql(
    _PLACED.format(
        source="""(SELECT DISTINCT instance_uuid FROM charges WHERE namespace = :namespace AND node_id IN :nodes) c
            JOIN instances i ON i.uuid = c.instance_uuid"""
    )
)
ONE = Sql(f"{_PLACED.format(source='instances i')} AND i.uuid = :uuid")
ANY = Sql("SELECT EXISTS (SELECT 1 FROM rule_watches)")
MAY_BE_WATCHED = Sql("SELECT EXISTS (SELECT 1 FROM rule_watches WHERE tag_digest IN :digests)")
WATCHED = Sql("SELECT DISTINCT tag_digest, within_label FROM rule_watches WHERE tag_digest IN :digests")
WATCHED_FROM = Sql("""
    SELECT DISTINCT w.tag_digest, c.node_id FROM rule_watches w JOIN charges c ON c.instance_uuid = w.instance_uuid
    WHERE w.tag_digest IN :digests AND c.node_id IN :nodes
""")
INSERT = Insert("""
    INSERT INTO rule_watches (tag_digest, within_label, instance_uuid) VALUES (:tag_digest, :within_label, :uuid)
""")
DELETE = Sql("DELETE FROM rule_watches WHERE instance_uuid IN :uuids")
LOCK = Sql(
    f"SELECT i.uuid, i.namespace, {RULES} FROM instances i WHERE i.uuid IN :uuids ORDER BY i.uuid {{for_update}}"
)
OF_DELETED = Sql(f"""
    SELECT DISTINCT w.instance_uuid FROM rule_watches w LEFT JOIN instances i ON i.uuid = w.instance_uuid
    WHERE i.uuid IS NULL OR i.state = 'deleted' LIMIT {ROWS_PER_STEP}
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class PlacedInstance:
    """An instance that has a charge and is not being deleted."""

    uuid: str
    name: str
    tags: Mapping[str, str]
    rules: NeighbourRules | None
    node_id: int
    incoming_id: int | None

    def watches(self, tags: Mapping[str, str]) -> bool:
        return self.rules is not None and any(search.matches(tags) for search in self.rules.searches)


class Watching:
    """Where the watchers of some sets of tags are, and how far they look. The answers may include too much."""

    def __init__(self, source: Source, namespace: str, tag_sets: Iterable[Mapping[str, str]]) -> None:
        self._source = source
        self._namespace = namespace
        self._withins: dict[str, set[str | None]] = {}
        for row in WATCHED.all(source, digests=digests(namespace, *tag_sets)):
            self._withins.setdefault(row["tag_digest"], set()).add(row["within_label"] or None)

    def withins(self, *tag_sets: Mapping[str, str]) -> set[str | None]:
        """Return the labels of the topologies that they look at, and None for their own node."""
        return {within for digest in digests(self._namespace, *tag_sets) for within in self._withins.get(digest, ())}

    def are_near(self, questions: Sequence[tuple[Sequence[Mapping[str, str]], set[int]]]) -> list[bool]:
        """Say for each pair of tag sets and node ids whether a watcher of the tags is on one of the nodes."""
        all_nodes = set[int]().union(*(node_ids for _, node_ids in questions))
        places = defaultdict(set)
        for row in WATCHED_FROM.all(self._source, digests=self._withins, nodes=all_nodes):
            places[row["tag_digest"]].add(row["node_id"])
        return [
            any(not node_ids.isdisjoint(places[digest]) for digest in digests(self._namespace, *tag_sets))
            for tag_sets, node_ids in questions
        ]


def watchers(source: Source, namespace: str, tags: Mapping[str, str]) -> list[PlacedInstance]:
    """Return the placed instances that have a constraint which refers to an instance with these tags."""
    return [instance for instance in possible_watchers(source, namespace, [tags]) if instance.watches(tags)]


def possible_watchers(
    source: Source, namespace: str, tag_sets: Iterable[Mapping[str, str]], limit: int | None = None
) -> list[PlacedInstance]:
    """Return the watchers of any of the sets, and perhaps others. With `limit` or more of them, some may be missing."""
    return _placed(WATCHERS.all(source, digests=digests(namespace, *tag_sets), limit=limit))


def withins(source: Source, namespace: str, tags: Mapping[str, str]) -> set[str | None]:
    return Watching(source, namespace, [tags]).withins(tags)


def on_nodes(source: Source, namespace: str, node_ids: Iterable[int]) -> list[PlacedInstance]:
    return _placed(ON_NODES.all(source, namespace=namespace, nodes=node_ids))


def get(source: Source, uuid: str) -> PlacedInstance | None:
    return next(iter(_placed(ONE.all(source, uuid=uuid))), None)


def digests(namespace: str, *tag_sets: Mapping[str, str]) -> set[str]:
    return {_digest(namespace, tag) for tags in tag_sets for tag in matching_tags(tags)}


def insert(target: Connection | Batch, uuid: str, namespace: str, rules: NeighbourRules | None) -> None:
    for digest, within in _rows(namespace, rules):
        INSERT.into(target, tag_digest=digest, within_label=within, uuid=uuid)


def relist(conn: Connection, uuids: Iterable[str]) -> None:
    """Write the rows of instances again, from their stored requests. This locks the instances."""
    rows = LOCK.all(conn, uuids=uuids)
    locked = [row["uuid"] for row in rows]
    batch = Batch(conn)
    DELETE.into(batch, uuids=locked)
    for row in rows:
        insert(batch, row["uuid"], row["namespace"], rules_of(row["rules"]))
    batch.send()


def tidy(db: Database) -> bool:
    """Forget some deleted instances. Return whether more may remain."""
    deleted = OF_DELETED.scalars(db)
    if deleted:
        db.unit(lambda conn: DELETE.run(conn, uuids=deleted))
    return len(deleted) == ROWS_PER_STEP


def rules_of(column: str) -> NeighbourRules | None:
    """Parse the column `RULES`. None: no other instance can break them."""
    found = rules_and_tags_of(column)
    return found if found.searches else None


@lru_cache(maxsize=256)  # replicas have equal rules
def rules_and_tags_of(column: str) -> NeighbourRules:
    """Parse the column `RULES`, even if its rules concern only the labels of nodes."""
    rules, affinity = parse_column(column)
    return NeighbourRules(rules, affinity.require_with, affinity.require_without)


def parse_column(column: str) -> tuple[tuple[Node, ...], AffinitySpec]:
    rules, given, given_in_metadata = json.loads(column)
    try:
        return parse_rules(rules), parse_affinity(given or given_in_metadata or {})
    except InvalidRequest:  # stored(0.1.0-preview): builds before it took any `metadata.affinity`
        return (), AffinitySpec()


def _rows(namespace: str, rules: NeighbourRules | None) -> list[tuple[str, str]]:
    # A match has all tags of the search, so one of them is enough to find the watcher.
    searches = rules.searches if rules else ()
    return sorted({(min(_digest(namespace, tag) for tag in search.tags), search.within or "") for search in searches})


@lru_cache(maxsize=1024)  # an admission asks for the same few several times
def _digest(namespace: str, tag: Tag) -> str:
    """A value can be too long for an index."""
    return hashlib.blake2b(to_json([namespace, *tag]).encode(), digest_size=16).hexdigest()


def _placed(rows: Iterable[Record]) -> list[PlacedInstance]:
    found: dict[str, Any] = {}
    for row in rows:
        parsed = {"tags": json.loads(row["tags"] or "{}"), "rules": rules_of(row["rules"])}
        found[row["uuid"]] = PlacedInstance(**{**row, **parsed})
    return list(found.values())


def has_any(db: Database) -> bool:
    """Whether the constraint of any instance refers to the tags of others."""
    return bool(ANY.scalar(db))
