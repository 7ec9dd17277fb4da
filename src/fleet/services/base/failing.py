"""Nodes on which creates fail: such a node ranks last for a growing time, until a create succeeds there."""

from collections.abc import Callable, Mapping
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry

CACHE_SECONDS: Final = 1.0


class FailingNodes:
    def __init__(self, db: Database, elapsed: Callable[[], float]) -> None:
        self._db = db
        self._elapsed = elapsed
        self._read_at = float("-inf")
        self._known: Mapping[int, bool] = {}

    def last(self) -> frozenset[int]:
        """Return the ids of the nodes that rank last."""
        return frozenset(node_id for node_id, ranks_last in self._read().items() if ranks_last)

    def failed(self, node_id: int, name: str, error: str, cordon_after: int) -> None:
        node_registry.create_failed(self._db, node_id, name, error, cordon_after)
        self._read_at = float("-inf")

    def worked(self, node_id: int) -> None:
        if node_id in self._read():
            node_registry.create_worked(self._db, node_id)
            self._read_at = float("-inf")

    def _read(self) -> Mapping[int, bool]:
        now = self._elapsed()
        if now - self._read_at >= CACHE_SECONDS:
            self._known = node_registry.failing(self._db)
            self._read_at = now
        return self._known
