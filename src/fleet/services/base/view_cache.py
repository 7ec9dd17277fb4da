"""Each process's cached view of the fleet (docs/adr/0007), and the stored bases for replays (docs/adr/0004)."""

import itertools
import threading
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import reduce
from typing import Generic, NamedTuple, TypeVar

from fleet.ledger.capacity import departures
from fleet.ledger.capacity.departures import Departure
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import view_rows as rows
from fleet.ledger.nodes.supplies import SupplyReader
from fleet.ledger.plan import Growth
from fleet.ledger.records.history import decisions
from fleet.model.capacity.capacity import to_milli
from fleet.model.capacity.supply import Need, Supply
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.errors import FleetError
from fleet.model.hardware.gpu_inventory import GpuInventory, is_gpu
from fleet.model.nodes.node import NodeRecord
from fleet.model.storage.storage_pools import pool_of
from fleet.placement import stocks
from fleet.placement.cluster_view import ClusterView
from fleet.placement.columns import CounterRow, LocalCharge, StorageUse
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.formats.record import (
    append_taken,
    encode_base,
    encode_changes,
    neighbour_bytes,
    with_open,
    with_stock,
)
from fleet.placement.instances import InstanceIndex
from fleet.placement.stage import uses_mix
from fleet.services.base.configuration import Configuration
from fleet.services.base.mix_cache import MixCache
from fleet.telemetry import get_logger

RELOAD_SECONDS = 60.0
THOROUGH_SECONDS = 3.0
QUICK_SECONDS = 0.01  # counters younger than this are not read again
LARGE_FLEET_NODES = 500
LARGE_FLEET_QUICK_SECONDS = 0.1  # processes rarely choose the same node, and each read costs more
CHECKPOINT_ROWS = 256  # more changed rows cause a new base or checkpoint, which keeps decisions small

T = TypeVar("T")
log = get_logger(__name__)


@dataclass(slots=True)
class Cursor:
    """The database times of the last reads. A thorough read finds late commits that quick reads have missed."""

    any_us: int = 0
    thorough_us: int = 0

    def since(self, *, thorough: bool) -> int:
        return self.thorough_us - rows.THOROUGH_OVERLAP_US if thorough else self.any_us - rows.QUICK_OVERLAP_US

    def is_ahead_of(self, now_us: int) -> bool:
        """Whether the clock has stepped back so far that even a thorough read would miss changes."""
        return now_us < self.any_us - rows.THOROUGH_OVERLAP_US

    def advance(self, now_us: int, *, thorough: bool) -> None:
        self.any_us = max(self.any_us, now_us)
        if thorough:
            self.thorough_us = max(self.thorough_us, now_us)


@dataclass(frozen=True, slots=True)
class DecisionView:
    """What one decision sees, and the encoded parts from which a replay rebuilds it."""

    cluster: ClusterView
    base_id: str
    changes: bytes
    neighbours: bytes = b""

    def after(self, *growths: Growth) -> "DecisionView":
        """Return the view with charges that it has not read from the ledger."""
        taken = [
            LocalCharge(
                at=self.cluster.index_of_id(growth.node_id),
                **growth.added.as_dict(),
                demand_milli=to_milli(growth.demand),
                sleepy_memory_mb=growth.added.memory_mb if growth.sleepy else 0,
            )
            for growth in growths
        ]
        changes = reduce(append_taken, taken, self.changes)
        return DecisionView(ClusterView(self.cluster.frame.after(*taken)), self.base_id, changes)

    def after_needs(self, growth: Growth) -> "DecisionView":
        """Return the view without the GPUs and supplies that a planned charge will take."""
        at = self.cluster.index_of_id(growth.node_id)
        frame, _ = stocks.taking(self.cluster.frame, at, growth.needs, growth.instance_uuid)
        changes = with_stock(self.changes, at, stocks.of_node(frame, at), int(frame.counter("limit_memory_mb")[at]))
        return DecisionView(ClusterView(frame), self.base_id, changes)

    def with_open(self, names: Collection[str]) -> "DecisionView":
        """Return the view in which these nodes are not cordoned."""
        if not names:
            return self
        cluster = ClusterView(self.cluster.frame.with_open(names))
        return replace(self, cluster=cluster, changes=with_open(self.changes, names))

    def among(self, neighbours: InstanceIndex) -> "DecisionView":
        frame = self.cluster.frame.with_instances(neighbours)
        return DecisionView(
            ClusterView(frame), self.base_id, self.changes, neighbour_bytes(frame.nodes, neighbours.values())
        )

    def with_neighbours_of(self, other: "DecisionView") -> "DecisionView":
        if not other.neighbours:
            return self
        frame = self.cluster.frame.with_instances(other.cluster.frame.instances)
        return DecisionView(ClusterView(frame), self.base_id, self.changes, other.neighbours)


class _StoredBase(NamedTuple):
    id: str
    version: int  # of the cluster view


class _LatestReads(Generic[T]):
    """For each node, the number of the latest read that returned it, and the value that this read found."""

    def __init__(self) -> None:
        self._by_node_id: dict[int, tuple[int, T]] = {}

    def has_later(self, read: int, node_id: int) -> bool:
        return node_id in self._by_node_id and self._by_node_id[node_id][0] > read

    def note(self, read: int, values: Mapping[int, T]) -> None:
        for node_id, value in values.items():
            self._by_node_id[node_id] = (read, value)

    def later(self, read: int, node_ids: Iterable[int]) -> dict[int, T]:
        return {node_id: self._by_node_id[node_id][1] for node_id in node_ids if self.has_later(read, node_id)}


class _OnDemand(Generic[T]):
    """A part of the nodes' stocks. Its changes are read only for the decisions that need it."""

    def __init__(self, update: Callable[[Mapping[int, T]], None]) -> None:
        self.update = update
        self.cursor = Cursor()
        self.reads = _LatestReads[T]()
        self.read_at = float("-inf")


class ViewCache:
    """Threads read the ledger without a lock, so a slow read can end after one that began later.

    Each read therefore takes a number before it begins, and never replaces what a read with a higher number found.
    """

    def __init__(
        self, db: Database, configuration: Configuration, elapsed: Callable[[], float], new_uuid: Callable[[], str]
    ) -> None:
        self._db = db
        self._configuration = configuration
        self._elapsed = elapsed
        self._new_uuid = new_uuid
        self._lock = threading.Lock()  # guards the state below; taken after the next two
        self._reloading = threading.Lock()
        self._storing = threading.Lock()
        self._cluster = ClusterView.from_records([], ClusterConfig(), 0)
        self._full_base = self._base = _StoredBase("", 0)  # `_base` may be a checkpoint on `_full_base`
        self._view: DecisionView | None = None
        self._view_key = ("", 0, 0)
        self._cursor = Cursor()
        self._samples_us = 0
        self._sample_times: Mapping[int, int] = {}
        self._loaded_at = self._thorough_at = self._samples_at = self._quick_at = float("-inf")
        self._read_numbers = itertools.count(1)
        self._record_reads: dict[int, int] = {}  # by node id: the latest read of its whole record, or of its absence
        self._counter_reads = _LatestReads[CounterRow]()
        self._storage_reads: dict[str, tuple[int, StorageUse]] = {}  # by name: the latest read, and what it found
        self._departures: set[Departure] = set()  # those of the last read, which the records include
        self._departures_us = 0
        self._holds: Mapping[int, tuple[str, ...]] = {}
        self._holds_read = 0
        self._gpus = _OnDemand[GpuInventory](self._cluster.update_gpus)
        self._supplies = _OnDemand[tuple[Supply, ...]](self._cluster.update_supplies)
        self._supply_reader = SupplyReader()
        self._mix = MixCache(db, elapsed)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._keep_fresh, name="view-refresh", daemon=True)

    def view(self, *, fresh_since: float | None = None, needs: Collection[Need] = ()) -> DecisionView:
        """Return the view for one decision. `fresh_since` demands a thorough read begun after that monotonic time."""
        if fresh_since is None and needs and self._is_recent(self._supplies.read_at):
            # A pool holds many disks, so its counter may be as old as that of `default`.
            needs = [need for need in needs if pool_of(need.name) is None]
        of_gpus = [is_gpu(need.name) for need in stocks.relevant(self._cluster.frame, list(needs))]
        self._update(fresh_since, gpus=any(of_gpus), supplies=not all(of_gpus))
        # While one thread stores a base, the others keep using the old one if they can.
        if view := self._current_view(is_storing=False):
            return view
        with self._storing:
            return self._current_view(is_storing=True) or self._store_base()

    def admitted(self, seen: DecisionView, after: DecisionView) -> None:
        """Show this process's own charges until the next read. A view newer than `seen` may hold them already."""
        with self._lock:
            if self._view is seen:
                self._view = after

    def peek(self) -> ClusterView:
        """Return a fresh view without storing a base. It has the mix if the cluster's strategy uses it."""
        self._update(self._elapsed(), gpus=True, supplies=True)
        with self._lock:
            self._cluster.configure(self._configuration())
            frame = self._cluster.frame
        return ClusterView(self.with_mix(frame, [""]))

    def recent_frame(self) -> FleetColumns:
        """Return the nodes without reading their counters."""
        self._reload_if_behind()
        return self.last_frame()

    def last_frame(self) -> FleetColumns:
        """Return the nodes as they were last read."""
        with self._lock:
            return self._cluster.frame

    def export(self) -> ClusterView:
        """Return a fresh cluster view on which every strategy can decide."""
        frame = self.peek().frame
        return ClusterView(frame.with_mix(self._mix.current(frame)))

    def with_mix(self, frame: FleetColumns, strategies: Iterable[str]) -> FleetColumns:
        """Add the mix of recent requests if one of the strategies uses it. An empty name is the cluster's strategy."""
        if not frame.mix and any(uses_mix(name or frame.config.placement_strategy) for name in strategies):
            return frame.with_mix(self._mix.current(frame))
        return frame

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stop.set()
        if self._thread.is_alive():
            self._thread.join(timeout=10)

    def refresh(self) -> None:
        """Read late commits and new samples. A background thread calls this, so that no request pays for it."""
        if self._reload_if_older(RELOAD_SECONDS):
            return
        self._read_counters(thorough=True)
        now = self._elapsed()
        if now - self._samples_at >= float(self._configuration().scheduler_cache_timeout):
            read = next(self._read_numbers)
            published = rows.published_since(self._db, self._samples_us, self._sample_times, self._supply_reader)
            self._take_records(read, published.records)
            self._samples_us = published.now_us
            self._sample_times = published.sample_times
            self._samples_at = now

    def _keep_fresh(self) -> None:
        while not self._stop.wait(THOROUGH_SECONDS):
            try:
                self.refresh()
            except FleetError as error:
                log.warning("view.refresh_failed", error=error.detail)
            except Exception:
                log.exception("view.refresh_failed")

    def _reload_if_behind(self) -> None:
        """A request reloads only at first use, or if the background thread has fallen far behind."""
        self._reload_if_older(RELOAD_SECONDS + 3 * float(self._configuration().scheduler_cache_timeout))

    def _update(self, fresh_since: float | None, *, gpus: bool, supplies: bool) -> None:
        self._reload_if_behind()
        thorough = fresh_since is not None and self._thorough_at < fresh_since
        if thorough or not self._is_recent(self._quick_at):
            self._read_counters(thorough=thorough)
            self._reload_if_behind()  # that read may have found that the clock has stepped back
        if fresh_since is not None:
            self._read_departures()
        if gpus:
            self._read_part(self._gpus, rows.gpus_changed, thorough=fresh_since is not None)
        if supplies:
            self._read_part(self._supplies, rows.supplies_changed, thorough=fresh_since is not None)

    def _is_recent(self, read_at: float) -> bool:
        interval = LARGE_FLEET_QUICK_SECONDS if len(self._cluster) >= LARGE_FLEET_NODES else QUICK_SECONDS
        return self._elapsed() - read_at < interval

    def _reload_if_older(self, seconds: float) -> bool:
        """Read all nodes in pages. Callers wait here for the first load, so none sees a partial fleet."""
        if self._elapsed() - self._loaded_at < seconds:
            return False
        with self._reloading:
            now = self._elapsed()
            if now - self._loaded_at < seconds:  # another thread has just reloaded
                return True
            read = next(self._read_numbers)
            present: set[int] = set()
            for page in rows.everything(self._db, self._supply_reader):
                present.update(record.node_id for record in page.records)
                self._take_records(read, page.records)
                self._samples_us = page.now_us
            with self._lock:
                for node_id in set(self._cluster.frame.nodes.node_ids) - present:
                    if not self._has_later_record(read, node_id):
                        self._cluster.remove(node_id)
                        self._record_reads[node_id] = read
                self._cluster.now_us = max(self._cluster.now_us, self._samples_us)
                self._cursor.advance(self._samples_us, thorough=True)
                self._gpus.cursor.advance(self._samples_us, thorough=True)
                self._supplies.cursor.advance(self._samples_us, thorough=True)
                self._departures_us = self._samples_us
                self._thorough_at = max(self._thorough_at, now)
            self._loaded_at = self._samples_at = now
        return True

    def _read_counters(self, *, thorough: bool) -> None:
        now = self._elapsed()
        read = next(self._read_numbers)
        changed = rows.changed(self._db, self._cursor.since(thorough=thorough))
        with self._lock:
            if self._cursor.is_ahead_of(changed.now_us):
                self._follow_clock_back(changed.now_us)
            counters = {
                row[0]: row
                for row in changed.rows
                if not self._has_later_record(read, row[0]) and not self._counter_reads.has_later(read, row[0])
            }
            later = self._later_storages(read)
            storages = {name: use for name, use in changed.storages.items() if name not in later}
            self._storage_reads |= {name: (read, use) for name, use in storages.items()}
            self._cluster.update_storages(storages)
            unknown = self._cluster.update_counters(counters.values())
            self._cluster.update_storages(later)  # a node's row includes the counters of its storage
            for node_id in unknown:
                del counters[node_id]
            self._counter_reads.note(read, counters)
            if read > self._holds_read:
                if changed.holds != self._holds:
                    self._cluster.update_holds({**dict.fromkeys(self._holds, ()), **changed.holds})
                self._holds = changed.holds
                self._holds_read = read
            self._cursor.advance(changed.now_us, thorough=False)
            self._cluster.now_us = max(self._cluster.now_us, changed.now_us)
            self._quick_at = max(self._quick_at, now)
        if unknown:
            read = next(self._read_numbers)
            self._take_records(read, rows.some(self._db, unknown))
        if thorough:
            read = next(self._read_numbers)
            declared = rows.declared_since(self._db, self._samples_us, self._supply_reader)
            self._take_records(read, declared)  # rules need current labels
            # Only now may other threads rely on this read instead of making their own.
            with self._lock:
                self._cursor.advance(changed.now_us, thorough=True)
                self._thorough_at = max(self._thorough_at, now)

    def _follow_clock_back(self, now_us: int) -> None:
        """Otherwise reads would miss all changes, and new samples would seem stale, until the clock has caught up."""
        self._cursor = Cursor()
        self._gpus.cursor = Cursor()
        self._supplies.cursor = Cursor()
        self._cluster.now_us = now_us
        self._loaded_at = float("-inf")

    def _read_departures(self) -> None:
        """Correct the samples of the nodes that a guest has left. Only a refusal needs that, so no other read pays."""
        with self._lock:
            known = self._departures
            since_us = self._departures_us - rows.THOROUGH_OVERLAP_US
            read_at_us = self._cursor.any_us
        recent = departures.recent(self._db, since_us)
        if new := recent - known:
            node_ids = departures.concerned_nodes(self._db, new)
            read = next(self._read_numbers)
            self._take_records(read, rows.some(self._db, node_ids))
        with self._lock:
            self._departures = recent
            self._departures_us = read_at_us

    def _read_part(
        self, part: _OnDemand[T], read_changes: Callable[[Database, int], rows.StockChanges[T]], *, thorough: bool
    ) -> None:
        now = self._elapsed()
        read = next(self._read_numbers)
        changed = read_changes(self._db, part.cursor.since(thorough=thorough))
        if part.cursor.is_ahead_of(changed.now_us):  # a slow read has advanced it after `_follow_clock_back`
            part.cursor = Cursor()
            changed = read_changes(self._db, part.cursor.since(thorough=thorough))
        with self._lock:
            latest = {
                node_id: value
                for node_id, value in changed.by_node_id.items()
                if not self._has_later_record(read, node_id) and not part.reads.has_later(read, node_id)
            }
            part.update(latest)
            part.reads.note(read, latest)
            part.read_at = max(part.read_at, now)
            part.cursor.advance(changed.now_us, thorough=thorough)

    def _take_records(self, read: int, records: Sequence[NodeRecord]) -> None:
        with self._lock:
            latest = {record.node_id: record for record in records if not self._has_later_record(read, record.node_id)}
            if not latest:
                return
            for node_id in latest.keys() & self._holds.keys():
                latest[node_id] = replace(latest[node_id], held_for=self._holds[node_id])
            self._cluster.update_records(list(latest.values()))
            self._record_reads.update(dict.fromkeys(latest, read))
            # A record includes counters, GPUs and supplies, which later reads may have found changed.
            self._cluster.update_counters(self._counter_reads.later(read, latest).values())
            self._cluster.update_storages(self._later_storages(read))
            self._gpus.update(self._gpus.reads.later(read, latest))
            self._supplies.update(self._supplies.reads.later(read, latest))

    def _later_storages(self, read: int) -> dict[str, StorageUse]:
        return {name: use for name, (found_by, use) in self._storage_reads.items() if found_by > read}

    def _has_later_record(self, read: int, node_id: int) -> bool:
        return self._record_reads.get(node_id, 0) > read

    def _current_view(self, *, is_storing: bool) -> DecisionView | None:
        """Return the view on the stored base, or None if a new base is needed."""
        with self._lock:
            cluster = self._cluster
            base = self._base
            cluster.configure(self._configuration())
            if cluster.layout_version > base.version:
                return None
            changed = len(cluster.rows_changed_since(base.version))
            changed += len(cluster.gpus_changed_since(base.version))
            changed += len(cluster.supplies_changed_since(base.version))
            if changed > CHECKPOINT_ROWS and (is_storing or not self._storing.locked()):
                return None
            key = (base.id, cluster.version, cluster.now_us)
            if key != self._view_key:  # decisions between two reads share one view
                self._view = DecisionView(ClusterView(cluster.frame), base.id, encode_changes(cluster, base.version))
                self._view_key = key
            return self._view

    def _store_base(self) -> DecisionView:
        """Store a checkpoint if possible, else a full base. The write is outside `_lock`, so other decisions go on."""
        with self._lock:
            cluster = self._cluster
            full = self._full_base
            is_checkpoint = cluster.layout_version <= full.version and cluster.kept_frame(full.version) is not None
            body = encode_changes(cluster, full.version) if is_checkpoint else encode_base(cluster)
            base = _StoredBase(self._new_uuid(), cluster.keep_frame())
            view = DecisionView(ClusterView(cluster.frame), base.id, encode_changes(cluster, base.version))
        decisions.insert_base(self._db, base.id, full.id if is_checkpoint else None, body)
        with self._lock:
            self._base = base
            self._full_base = full if is_checkpoint else base
            self._view = view
            self._view_key = (base.id, base.version, view.cluster.now_us)
        return view
