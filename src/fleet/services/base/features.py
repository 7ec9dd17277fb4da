"""Refusing an operation that the worker of its node cannot carry out."""

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.model.errors import Conflict
from fleet.model.features import Feature


def require_feature(db: Database, node_name: str | None, feature: Feature) -> None:
    """A node without a report passes: it is simulated, or has no guests yet."""
    node = node_registry.get(db, node_name or "")
    if node is None or node.worker is None or feature in node.worker.get("features", ()):
        return
    raise Conflict(f"the worker of the instance's node lacks the feature `{feature}`; upgrade it", feature=str(feature))
