"""Nodes on which creates fail: such a node ranks last for a growing time, until a create succeeds there."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry

KEPT_SECONDS: Final = 1.0
"""How long what was read serves further decisions."""


class FailingNodes:
    """Which nodes rank last now, for one process."""

    def __init__(self, db: Database, elapsed: Callable[[], float]) -> None:
        """Read nothing yet."""
        self._db = db
        self._elapsed = elapsed
        self._read_at = float("-inf")
        self._known: Mapping[int, bool] = {}

    def last(self) -> frozenset[int]:
        """Return the ids of the nodes that rank last.

        Raises:
            DatabaseUnavailable: they cannot be read.
        """
        return frozenset(node_id for node_id, ranks_last in self._read().items() if ranks_last)

    def failed(self, node_id: int, name: str, error: str, cordon_after: int) -> None:
        """Remember that a create failed there. `cordon_after` is `NODE_FAILURES_CORDON`."""
        node_registry.create_failed(self._db, node_id, name, error, cordon_after)
        self._read_at = float("-inf")

    def worked(self, node_id: int) -> None:
        """Remember that a create succeeded there."""
        if node_id in self._read():
            node_registry.create_worked(self._db, node_id)
            self._read_at = float("-inf")

    def _read(self) -> Mapping[int, bool]:
        now = self._elapsed()
        if now - self._read_at >= KEPT_SECONDS:
            self._known, self._read_at = node_registry.failing(self._db), now
        return self._known
