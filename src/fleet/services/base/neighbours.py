"""A cache of tagged instances by namespace, for rules and affinity.

A decision gets only the instances and tags that its request refers to, because they are stored with it. If it must
respect the watchers of the instance's tags, it also gets these, and what their constraints refer to.
"""

import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import neighbours as rows
from fleet.ledger.nodes.neighbours import Neighbour
from fleet.ledger.records import watches
from fleet.ledger.records.watches import PlacedInstance
from fleet.model.neighbour_rules import Tag
from fleet.model.request import PlacementRequest, Reason
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.rules import tag_searches
from fleet.placement.snapshot import Snapshot
from fleet.placement.stages.affinity import shortened
from fleet.placement.storage.record import neighbour_bytes
from fleet.services.base.snapshots import RELOAD_SECONDS, Cursor, View

NAMESPACES_MAX = 64  # above either limit, the least recently used namespace is evicted
INSTANCES_MAX = 200_000
UNCOMPARED_CHARACTERS_MAX = 65_536  # per decision, for tag values that are only displayed


class NeighbourCache:
    def __init__(self, db: Database, elapsed: Callable[[], float]) -> None:
        self._db = db
        self._elapsed = elapsed
        self._lock = threading.Lock()
        self._known: dict[str, _TaggedInstances] = {}

    def around(self, view: View, request: PlacementRequest, *, fresh_since: float | None = None) -> View:
        """Add the request's neighbours to a view. `fresh_since` is that of `SnapshotCache.view`."""
        found = self.seen(view.snapshot.frame, request, fresh_since=fresh_since)
        if found is None:
            return view
        frame = view.snapshot.frame.with_instances(found)
        return replace(view, snapshot=Snapshot(frame), neighbours=neighbour_bytes(frame.nodes, found.values()))

    def seen(
        self, frame: FleetColumns, request: PlacementRequest, *, fresh_since: float | None = None
    ) -> InstanceIndex | None:
        """Return the instances that the decision needs, or None if the request refers to none."""
        own_uuid = None if request.reason is Reason.CREATE else request.instance  # a redirect starts from nothing
        own = rows.own(self._db, own_uuid) if own_uuid else None
        namespace = request.namespace or ""
        is_new = request.reason in {Reason.CREATE, Reason.FORK}
        tags = request.tags if is_new or own is None else own.tags
        # A named destination ignores the watchers, but its dry run warns about them.
        has_watchers = tags and (not is_new or frame.config.enforce_neighbour_rules)
        watchers = watches.watchers(self._db, namespace, tags) if has_watchers else []
        searches = tag_searches(request) + _searches_about(tags, watchers)
        if not searches and not own_uuid:
            return None
        name_of = frame.nodes.name_of
        matches = self._of(namespace).search(searches, fresh_since) if searches else []
        found = {
            neighbour.uuid: InstanceRecord(
                uuid=neighbour.uuid,
                namespace=namespace,
                node=name_of(neighbour.node_id),
                incoming_node=name_of(neighbour.incoming_id),
                tags=relevant,
            )
            for neighbour, relevant in _with_relevant_tags(matches, set().union(*searches))
            if neighbour.uuid != request.instance
        }
        if own_uuid and own and own.charges:
            found[own_uuid] = InstanceRecord.of_charges(
                own.charges, tags=own.tags, terminating=own.terminating, name_of=name_of, now_us=frame.now_us
            )
        for watcher in watchers:
            if watcher.uuid == request.instance and request.reason is not Reason.FORK:
                continue
            record = found.get(watcher.uuid) or InstanceRecord(
                uuid=watcher.uuid,
                namespace=namespace,
                node=name_of(watcher.node_id),
                incoming_node=name_of(watcher.incoming_id),
            )
            found[watcher.uuid] = replace(record, rules=watcher.rules)
        return InstanceIndex(found.values())

    def _of(self, namespace: str) -> "_TaggedInstances":
        with self._lock:
            known = self._known
            # Inserting it again keeps the dict in order of last use.
            known[namespace] = known.pop(namespace, _TaggedInstances(self._db, namespace, self._elapsed))
            for oldest in list(known)[:-1]:
                instances = sum(len(tagged.by_uuid) for tagged in known.values())
                if len(known) <= NAMESPACES_MAX and instances <= INSTANCES_MAX:
                    break
                del known[oldest]
            return known[namespace]


def _searches_about(tags: Mapping[str, str], watchers: Iterable[PlacedInstance]) -> list[set[Tag]]:
    """Return all that is looked for by those constraints of the watchers which refer to the tags."""
    distinct = {watcher.rules for watcher in watchers if watcher.rules}
    clauses = (clause for rules in distinct for clause in rules.clauses if clause.refers_to(tags))
    return list(map(set, {search.tags for clause in clauses for search in clause.searches}))


def _with_relevant_tags(neighbours: list[Neighbour], wanted: set[Tag]) -> Iterator[tuple[Neighbour, dict[str, str]]]:
    """Drop the tags that no search uses, and shorten the values of those that match by key alone."""
    budget = UNCOMPARED_CHARACTERS_MAX
    for neighbour in neighbours:
        tags = {}
        for key, value in neighbour.tags.items():
            if (key, value) in wanted:
                tags[key] = value
            elif (key, None) in wanted:
                short = shortened(value)
                budget -= len(short)
                tags[key] = short if budget >= 0 else "…"
                while (key, tags[key]) in wanted:  # shortening must not create a match
                    tags[key] += "…"
        yield neighbour, tags


class _TaggedInstances:
    """The tagged instances of one namespace. One thread reads the database while the others wait for its result."""

    def __init__(self, db: Database, namespace: str, elapsed: Callable[[], float]) -> None:
        self._db = db
        self._namespace = namespace
        self._elapsed = elapsed
        self._lock = threading.Lock()
        self.by_uuid: dict[str, Neighbour] = {}
        self._by_tag: dict[Tag, set[str]] = {}  # empty sets remain until the next reload
        self._cursor = Cursor()
        self._loaded_at = self._thorough_at = self._quick_at = float("-inf")

    def search(self, searches: list[set[Tag]], fresh_since: float | None) -> list[Neighbour]:
        """Return the instances that have all tags of at least one search, sorted by uuid."""
        called_at = self._elapsed()
        with self._lock:
            self._update(called_at, fresh_since)
            matches = [set.intersection(*(self._by_tag.get(tag, set()) for tag in tags)) for tags in searches]
            return [self.by_uuid[uuid] for uuid in sorted(set.union(*matches))]

    def _update(self, called_at: float, fresh_since: float | None) -> None:
        now = self._elapsed()
        thorough = fresh_since is not None and self._thorough_at < fresh_since
        if now - self._loaded_at >= RELOAD_SECONDS:
            read = rows.everyone(self._db, self._namespace)
            thorough = True
            self.by_uuid = {}
            self._by_tag = {}
            self._loaded_at = now
        elif thorough or self._quick_at < called_at:
            read = rows.changed(self._db, self._namespace, self._cursor.since(thorough=thorough))
        else:
            return  # another thread began a read after this call
        self._cursor.advance(read.now_us, thorough=thorough)
        self._quick_at = now
        if thorough:
            self._thorough_at = now
        changed = [neighbour for neighbour in read.found if neighbour != self.by_uuid.get(neighbour.uuid)]
        for neighbour in changed:
            old = self.by_uuid.pop(neighbour.uuid, None)
            if old:
                for key, value in old.tags.items():
                    self._by_tag[key, value].remove(neighbour.uuid)
                    self._by_tag[key, None].remove(neighbour.uuid)
            if neighbour.is_somewhere:
                self.by_uuid[neighbour.uuid] = neighbour
                for key, value in neighbour.tags.items():
                    self._by_tag.setdefault((key, value), set()).add(neighbour.uuid)
                    self._by_tag.setdefault((key, None), set()).add(neighbour.uuid)
