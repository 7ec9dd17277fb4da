"""The leftovers in the nodes' storage pools.

The files are read first, then the open operations, then the instances. An operation that ends between two of these
reads has made its instance the owner by the last read. An operation that begins later changes the entry's stamp, and
the node then refuses the purge (`storage/directory/entries.py`).
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from fleet.ledger.checks import observed_domains
from fleet.ledger.checks.observed_domains import ExpectedInstance
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import blocks, node_figures
from fleet.ledger.nodes.pool_nodes import PoolNode
from fleet.ledger.records import instances, operations
from fleet.ledger.records.instances import InstanceView
from fleet.model.disks import DEFAULT_POOL, ROOT
from fleet.model.domains.domain import Domain
from fleet.model.errors import Conflict
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.operations.operation import OperationView
from fleet.model.storage.disk_move import stale_suffix
from fleet.model.storage.leftovers import (
    ASIDE_ORIGINS,
    AsideReason,
    Leftover,
    LeftoverOrigin,
    PoolEntry,
    PoolPage,
    is_note,
)
from fleet.services.leftovers.questions import Inquiry
from fleet.services.operations.moves import displaced_disks

_HAS_DISKS: Final = frozenset({InstanceState.RUNNING, InstanceState.STOPPED})


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolPlace:
    """A local pool of one node, or a shared pool with all its nodes."""

    db: Database
    inquiry: Inquiry
    key: str
    pool: str
    storage: str
    nodes: Sequence[PoolNode]
    cluster: Sequence[PoolNode]

    def leftovers(self) -> list[Leftover]:
        """Raises Conflict if no node can list the pool."""
        reader, page = self._read()
        expected = observed_domains.named(self.db, {entry.instance_uuid for entry in page.entries})
        suspects = [entry for entry in page.entries if self._origin(entry, expected.get(entry.instance_uuid))]
        kept = self._kept_disks() if any(is_note(entry.name) for entry in suspects) else {}
        suspects = self.inquiry.measured(reader, self.pool, [entry for entry in suspects if not is_note(entry.name)])
        suspects.extend(kept)
        if not suspects:
            return []
        domains = self.inquiry.domains(self._witnesses())
        uuids = {entry.instance_uuid for entry in suspects}
        unfinished = {uuid: operations.all_open(self.db, uuid) for uuid in uuids}
        expected = observed_domains.named(self.db, uuids)
        found = []
        for entry in suspects:
            uuid = entry.instance_uuid
            origin = self._origin(entry, expected.get(uuid))
            if origin is None:
                continue
            instance = instances.get(self.db, uuid)
            nodes = [kept[entry]] if entry.kept_path else self.nodes
            leftover = Leftover(
                id=str(entry.id_in(self.key)),
                origin=origin,
                name=entry.name,
                path=entry.kept_path or entry.location or f"{page.folder}/{entry.name}",
                footprint=entry.footprint,
                pool=self.pool,
                storage=self.storage if self.storage and not entry.kept_path else None,
                nodes=tuple(node.name for node in nodes),
                instance_uuid=uuid,
                instance_name=instance.name if instance else None,
                namespace=instance.namespace if instance else None,
                disks=entry.disks,
                in_use=self._use(entry, instance, unfinished[uuid], domains) or entry.obstacle,
            )
            found.append(leftover)
        return found

    def purge(self, leftover: Leftover) -> bool:
        """False: the node is still deleting the files."""
        if is_note(leftover.name):
            return self.inquiry.purge(next(node for node in self.nodes if node.name in leftover.nodes), leftover)
        for node in self.nodes:
            if user := self.inquiry.user(node, self.pool, leftover.name):
                raise Conflict(f"on node {node.name}, {user}", state="in_use")
        instance = instances.get(self.db, leftover.instance_uuid or "")
        home = next((node for node in self.cluster if instance and node.node_id == instance.node_id), None)
        if leftover.origin is LeftoverOrigin.OLD_COPY and instance and leftover.name == instance.uuid:
            self._require_other_copy(leftover, instance, home)
        if instance and instance.state in _HAS_DISKS and leftover.name.partition("/")[0] == instance.uuid:
            self._require_moved_disks(leftover, instance, home)
        offline = node_figures.offline_pools(self.db, [node.name for node in self.nodes])
        online = next((node for node in self.nodes if self.pool not in offline[node.name]), self.nodes[0])
        # Only the guest's own node can keep a change of its disks out.
        return self.inquiry.purge(home if home and home in self.nodes else online, leftover)

    def _read(self) -> tuple[PoolNode, PoolPage]:
        *others, last = self.nodes
        for node in others:
            with suppress(Conflict):
                return node, self._read_on(node)
        return last, self._read_on(last)

    def _read_on(self, node: PoolNode) -> PoolPage:
        """Under a name that the ledger has refused, the disks of all other nodes would seem to have no owner."""
        page = self.inquiry.whole_pool(node, self.pool)
        if page.has_identity and self.pool in node_figures.offline_pools(self.db, [node.name])[node.name]:
            raise Conflict(f"node {node.name}: pool {self.pool} is offline; `fleet node show` says why", node=node.name)
        return page

    def _kept_disks(self) -> dict[PoolEntry, PoolNode]:
        """All nodes of a shared pool see a note, but only one node sees the disk that it names."""
        kept = {}
        for node in self.nodes:
            with suppress(Conflict):
                entries = self.inquiry.whole_pool(node, self.pool).entries
                kept.update({entry: node for entry in entries if entry.kept_path})
        return kept

    def _witnesses(self) -> Sequence[PoolNode]:
        """Return the nodes that may see these files. In a new ledger, that is each node without a sample too."""
        if not self.storage:
            return self.nodes
        return [node for node in self.cluster if self.storage in node.storages.values() or not node.has_sample]

    def has_node(self, node_id: int | None) -> bool:
        return any(node.node_id == node_id for node in self.nodes)

    def _origin(self, entry: PoolEntry, instance: ExpectedInstance | None) -> LeftoverOrigin | None:
        """None: the entry has an owner, or is a part of another leftover."""
        if entry.suffix:
            return ASIDE_ORIGINS.get(entry.suffix.partition("-")[0], LeftoverOrigin.SET_ASIDE)
        if instance is None:
            origin = LeftoverOrigin.UNKNOWN_INSTANCE
        elif instance.state is InstanceState.DELETED:
            origin = LeftoverOrigin.DELETED_INSTANCE
        elif self.has_node(instance.charged_node or instance.recorded_node):
            return self._origin_at_home(entry, instance)
        elif instance.state is InstanceState.LOST:
            origin = LeftoverOrigin.LOST_INSTANCE
        else:
            origin = LeftoverOrigin.OLD_COPY
        return None if entry.is_nested else origin

    def _origin_at_home(self, entry: PoolEntry, instance: ExpectedInstance) -> LeftoverOrigin | None:
        uses_folder = self.pool in {DEFAULT_POOL, instance.pool, *(disk.pool for disk in instance.data_disks)}
        if not entry.is_nested:
            return LeftoverOrigin.DISK_MOVE if ROOT in entry.disks and not uses_folder else None
        if ROOT in entry.disks:
            return LeftoverOrigin.DISK_MOVE if uses_folder and self.pool != instance.pool else None
        if entry.is_incoming:
            return LeftoverOrigin.UNFINISHED_RESTORE
        if not entry.disks:  # the staging folder in the default pool stands for the whole restore
            return LeftoverOrigin.UNFINISHED_RESTORE if self.pool == DEFAULT_POOL else None
        listed = {disk.name for disk in instance.data_disks if disk.pool == self.pool}
        return None if listed.issuperset(entry.disks) else LeftoverOrigin.UNKNOWN_DISK

    def _use(
        self,
        entry: PoolEntry,
        instance: InstanceView | None,
        unfinished: Sequence[OperationView],
        domains: Mapping[str, Sequence[Domain]],
    ) -> str | None:
        for operation in unfinished:
            if self._is_named_by(operation, entry):
                return f"the open {operation.kind} operation {operation.uuid} names it"
        for node in self._witnesses():
            if node.name not in domains:
                return f"node {node.name} is silent, and may use it; bring that node back, or remove it"
            for domain in domains[node.name]:
                if domain.uuid == entry.instance_uuid and self._is_defined_in(domain, entry):
                    return f"domain {domain.name} on node {node.name} names it; see `fleet ctl audit-domains`"
        for block in blocks.current(self.db) if self.storage else ():
            if block.is_pending and self.pool in block.pools:
                return f"node {block.name} may use it, and is not on Ceph's blocklist yet; see `fleet node blocks`"
        if instance and entry.kept_path and instance.state is not InstanceState.DELETED:
            return f"instance {instance.name} still exists, and may need it"
        move = instance.disk_move if instance else None
        may_be_needed = not entry.suffix or (move is not None and entry.suffix == stale_suffix(move.disk))
        if instance and may_be_needed and instance.state in _HAS_DISKS and move:
            return f"the move of disk {move.disk} of instance {instance.name} is unfinished"
        if instance and may_be_needed and instance.state not in {*_HAS_DISKS, InstanceState.DELETED}:
            return f"instance {instance.name} is in state {instance.state}, and may need it; recover or delete it first"
        return None

    def _is_named_by(self, operation: OperationView, entry: PoolEntry) -> bool:
        if operation.is_put_back:
            return entry.suffix in {"", displaced_disks.recorded_in(operation).suffix}
        if entry.suffix:
            return entry.suffix == AsideReason.EVACUATED.suffix(operation.uuid)
        # These two kinds can wait for a dead node for days, and touch only what that node sees.
        return operation.kind not in {OperationKind.CLEAN, OperationKind.DELETE} or self.has_node(operation.node_id)

    def _is_defined_in(self, domain: Domain, entry: PoolEntry) -> bool:
        if entry.is_nested:
            return any(disk.pool == self.pool and disk.name in entry.disks for disk in domain.disks)
        return not entry.suffix and (self.pool in domain.pools or ROOT not in entry.disks)

    def _require_moved_disks(self, leftover: Leftover, instance: InstanceView, home: PoolNode | None) -> None:
        """A ledger from before the move of a disk lists it in a pool that no longer has it."""
        for disk in instance.disks:
            if disk.name in leftover.disks and disk.pool != self.pool:
                entries = self.inquiry.page(home, disk.pool, instance.uuid).entries if home else ()
                if not any(entry.name == instance.uuid and disk.name in entry.disks for entry in entries):
                    problem = f"pool {disk.pool} lacks disk {disk.name} of instance {instance.name}"
                    raise Conflict(f"{problem}, so this may be the only copy", state="in_use")

    def _require_other_copy(self, leftover: Leftover, instance: InstanceView, home: PoolNode | None) -> None:
        """The ledger may be wrong about where the guest is, or about which nodes share a folder."""
        needed = {disk.name for disk in instance.disks if disk.pool == self.pool}
        if not needed:
            return
        entries = self.inquiry.page(home, self.pool, instance.uuid).entries if home else ()
        listed = [entry for entry in entries if entry.name == instance.uuid]
        original = next(iter(self.inquiry.measured(home, self.pool, listed)), None) if home else None
        if original is None or not needed.issubset(original.disks):
            problem = f"node {instance.node} lacks disks of instance {instance.name}, so this may be the only copy"
            raise Conflict(problem, state="in_use")
        if original.footprint.stamp == leftover.footprint.stamp:
            problem = f"instance {instance.name} on node {instance.node} has these very files"
            raise Conflict(f"{problem}; give nodes that share a folder the same storage name", state="in_use")


def places(db: Database, inquiry: Inquiry, cluster: Sequence[PoolNode]) -> list[PoolPlace]:
    members: dict[tuple[str, str], list[PoolNode]] = {}
    for node in cluster:
        for pool, storage in node.storages.items():
            key = f"{pool}@{storage}" if storage else f"{node.name}:{pool}"
            members.setdefault((key, pool), []).append(node)
    return [
        PoolPlace(
            db=db, inquiry=inquiry, key=key, pool=pool, storage=nodes[0].storages[pool], nodes=nodes, cluster=cluster
        )
        for (key, pool), nodes in members.items()
    ]
