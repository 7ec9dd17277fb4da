"""A process's view of the fleet, updated row by row."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, Self

import numpy as np

from fleet.model.capacity.supply import NO_NODE, Supply
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.hardware.gpu_inventory import GpuInventory
from fleet.model.nodes.node import NodeRecord
from fleet.placement.columns import LEDGER_AT, CounterRow, Indexes, Ints, StorageUse, counter_row, matrices
from fleet.placement.fleet_columns import FleetColumns, NodeAttributes, NodeIndex, SampleColumns
from fleet.placement.formats.document import read_document, write_document
from fleet.placement.gpus import GpuTable
from fleet.placement.instances import InstanceRecord
from fleet.placement.supplies import SupplyTable

KEPT_FRAMES_MAX: Final = 4
_PARTS: Final = range(5)
_LEDGER, _SAMPLE, _GPUS, _SUPPLIES, _STORAGE = _PARTS
_STORAGE_COLUMNS: Final = [LEDGER_AT[name] for name in StorageUse._fields]


class ClusterView:
    """Each change replaces `frame`, so one thread can update while others decide.

    `version` grows with each change. `layout_version` is the version at which the set of nodes, their attributes or
    the configuration last changed.
    """

    def __init__(self, frame: FleetColumns) -> None:
        self.frame = frame
        self.version = self.layout_version = 1
        self._changed_at: Ints = np.zeros((len(_PARTS), len(frame)), dtype=np.int64)  # version by part and node
        self._kept_frames: dict[int, FleetColumns] = {}

    @classmethod
    def from_records(
        cls, records: Sequence[NodeRecord], config: ClusterConfig, now_us: int, instances: Iterable[InstanceRecord] = ()
    ) -> Self:
        return cls(FleetColumns.of(records, config, now_us, instances))

    @classmethod
    def from_json(cls, document: Any) -> Self:
        return cls(read_document(document))

    def to_json(self) -> dict[str, Any]:
        return write_document(self.frame)

    @property
    def config(self) -> ClusterConfig:
        return self.frame.config

    @property
    def now_us(self) -> int:
        """The database's time, in microseconds since 1970 UTC."""
        return self.frame.now_us

    @now_us.setter
    def now_us(self, now_us: int) -> None:
        self.frame = self.frame.at(now_us)

    def __len__(self) -> int:
        return len(self.frame)

    def index_of(self, name: str) -> int:
        return self.frame.nodes.index.get(name, -1)

    def index_of_id(self, node_id: int) -> int:
        return self.frame.nodes.by_id.get(node_id, -1)

    def node_id(self, index: int) -> int:
        return self.frame.nodes.node_ids[index]

    def name(self, index: int) -> str:
        return self.frame.nodes.names[index]

    def configure(self, config: ClusterConfig) -> None:
        if config is not self.config and config != self.config:
            self._change_layout(sample=SampleColumns(self.frame.sample.matrix, config))

    def update_records(self, records: Sequence[NodeRecord]) -> None:
        """Add or replace whole nodes."""
        latest = {record.name: record for record in records}
        if new := [record for name, record in latest.items() if self.index_of(name) < 0]:
            self._set_nodes(list(range(len(self))), new)
        nodes = {self.index_of(name): record for name, record in latest.items()}
        node_index = self.frame.nodes.redeclared(
            {at: (one.node_id, NodeAttributes.of(one)) for at, one in nodes.items()}
        )
        if node_index is not self.frame.nodes:
            self._change_layout(nodes=node_index)
        indexes = np.array(list(nodes), dtype=np.intp)
        ledger, sample = matrices(nodes.values())
        self._replace_counters(indexes, ledger)
        self._replace_samples(indexes, sample)
        self._replace_gpus({at: record.gpu for at, record in nodes.items()})
        self._replace_supplies({at: record.supplies for at, record in nodes.items()})

    def update_holds(self, by_node_id: Mapping[int, tuple[str, ...]]) -> None:
        nodes = self.frame.nodes
        fresh = {}
        for node_id in by_node_id.keys() & nodes.by_id.keys():
            at = nodes.by_id[node_id]
            fresh[at] = (node_id, replace(nodes.attributes[at], held_for=by_node_id[node_id]))
        self._change_layout(nodes=nodes.redeclared(fresh))

    def update_gpus(self, by_node_id: Mapping[int, GpuInventory]) -> None:
        index = self.frame.nodes.by_id
        self._replace_gpus({index[node_id]: one for node_id, one in by_node_id.items() if node_id in index})

    def update_supplies(self, by_node_id: Mapping[int, tuple[Supply, ...]]) -> None:
        """The entry for `NO_NODE` has the shared counters."""
        table = self.frame.supplies
        shared = {counter.name: counter.used for counter in by_node_id.get(NO_NODE, ())}
        if not shared.items() <= table.shared.items():
            self.version += 1
            self.frame = self.frame.with_supplies(table.with_shared(shared))
        index = self.frame.nodes.by_id
        self._replace_supplies({index[node_id]: own for node_id, own in by_node_id.items() if node_id in index})

    def update_counters(self, rows: Iterable[CounterRow]) -> list[int]:
        """Apply ledger rows. Return the ids of the nodes whose whole record must be loaded instead."""
        index = self.frame.nodes.by_id
        unsized = self.frame.unsized
        known = {}
        unknown = []
        for row in rows:
            at = index.get(row[0])
            # The first sample creates the ledger row, so this cluster view also lacks the sample of an unsized node.
            if at is None or unsized[at]:
                unknown.append(row[0])
            else:
                known[at] = counter_row(row)
        if known:
            self._replace_counters(np.array(list(known)), np.array(list(known.values()), dtype=np.int64).T)
        return unknown

    def update_storages(self, by_name: Mapping[str, StorageUse]) -> None:
        """Show the counters of shared storages on all their nodes."""
        if not by_name:
            return
        storages = self.frame.nodes.coded("storage")
        nodes = np.flatnonzero(storages.where(by_name.__contains__))
        if len(nodes) == 0:
            return
        by_code = np.array([by_name.get(name, StorageUse(0, 0)) for name in storages.values], dtype=np.int64)
        fresh = self.frame.ledger[:, nodes]
        fresh[_STORAGE_COLUMNS] = by_code[storages.codes[nodes]].T
        if (ledger := self._patched(_STORAGE, self.frame.ledger, nodes, fresh)) is not None:
            self.frame = replace(self.frame, ledger=ledger)

    def remove(self, node_id: int) -> None:
        if (gone := self.index_of_id(node_id)) >= 0:
            self._set_nodes([at for at in range(len(self)) if at != gone], [])

    def rows_changed_since(self, version: int) -> Indexes:
        return np.flatnonzero(np.maximum(self._changed_at[_LEDGER], self._changed_at[_SAMPLE]) > version)

    def only_storage_changed_since(self, version: int) -> Indexes:
        """Return the nodes that are not in `rows_changed_since`, but whose shared storage has changed."""
        changed = self._changed_at[_STORAGE] > version
        changed[self.rows_changed_since(version)] = False
        return np.flatnonzero(changed)

    def samples_changed_since(self, version: int) -> Indexes:
        return np.flatnonzero(self._changed_at[_SAMPLE] > version)

    def gpus_changed_since(self, version: int) -> Indexes:
        return np.flatnonzero(self._changed_at[_GPUS] > version)

    def supplies_changed_since(self, version: int) -> Indexes:
        return np.flatnonzero(self._changed_at[_SUPPLIES] > version)

    def keep_frame(self) -> int:
        """Keep the current frame so that later changes can be stored as differences. Return its version."""
        self._kept_frames[self.version] = self.frame
        if len(self._kept_frames) > KEPT_FRAMES_MAX:
            del self._kept_frames[min(self._kept_frames)]
        return self.version

    def kept_frame(self, version: int) -> FleetColumns | None:
        return self._kept_frames.get(version)

    def _replace_counters(self, nodes: Indexes, fresh: Ints) -> None:
        if (ledger := self._patched(_LEDGER, self.frame.ledger, nodes, fresh)) is not None:
            self.frame = replace(self.frame, ledger=ledger)

    def _replace_samples(self, nodes: Indexes, fresh: Ints) -> None:
        if (matrix := self._patched(_SAMPLE, self.frame.sample.matrix, nodes, fresh)) is not None:
            self.frame = replace(self.frame, sample=SampleColumns(matrix, self.config))

    def _patched(self, part: int, matrix: Ints, nodes: Indexes, fresh: Ints) -> Ints | None:
        """Return a copy with the fresh values and record the change; None if nothing differs."""
        differs = (fresh != matrix[:, nodes]).any(axis=0)
        if not differs.any():
            return None
        self.version += 1
        self._changed_at[part, nodes[differs]] = self.version
        matrix = matrix.copy()
        matrix[:, nodes] = fresh
        return matrix

    def _replace_gpus(self, fresh: Mapping[int, GpuInventory]) -> None:
        if changed := {at: one for at, one in fresh.items() if one != self.frame.gpus.inventory(at)}:
            self.version += 1
            self._changed_at[_GPUS, list(changed)] = self.version
            self.frame = self.frame.with_gpus(self.frame.gpus.replace(changed))

    def _replace_supplies(self, fresh: Mapping[int, tuple[Supply, ...]]) -> None:
        table = self.frame.supplies
        if changed := {at: own for at, own in fresh.items() if table.differs(at, own)}:
            self.version += 1
            self._changed_at[_SUPPLIES, list(changed)] = self.version
            self.frame = self.frame.with_supplies(table.replace(changed))

    def _change_layout(self, **parts: Any) -> None:
        self.frame = replace(self.frame, **parts)
        self.version = self.layout_version = self.version + 1

    def _set_nodes(self, keep: list[int], new: Sequence[NodeRecord]) -> None:
        """Keep some nodes and append others. The caller fills in the columns of the new ones."""

        def resized(matrix: Ints) -> Ints:
            return np.pad(matrix.take(keep, axis=1), ((0, 0), (0, len(new))))

        old = self.frame
        node_index = NodeIndex(
            [old.nodes.names[at] for at in keep] + [node.name for node in new],
            [old.nodes.node_ids[at] for at in keep] + [node.node_id for node in new],
            [old.nodes.attributes[at] for at in keep] + [NodeAttributes.of(node) for node in new],
        )
        gpus = GpuTable.of([old.gpus.inventory(at) for at in keep] + [node.gpu for node in new])
        supplies = SupplyTable.of([old.supplies.of_node(at) for at in keep] + [node.supplies for node in new])
        sample = SampleColumns(resized(old.sample.matrix), old.config)
        self._changed_at = resized(self._changed_at)
        self._change_layout(nodes=node_index, ledger=resized(old.ledger), sample=sample, gpus=gpus, supplies=supplies)
