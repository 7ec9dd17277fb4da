"""Refusing an operation that the worker of its node cannot carry out."""

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.model.errors import Conflict
from fleet.model.features import Feature


def has_feature(db: Database, node_name: str | None, feature: Feature) -> bool:
    """A node without a report passes: it is simulated, or has no guests yet."""
    node = node_registry.get(db, node_name or "")
    return node is None or node.worker is None or feature in node.worker.get("features", ())


def require_feature(db: Database, node_name: str | None, feature: Feature) -> None:
    if has_feature(db, node_name, feature):
        return
    raise Conflict(f"the worker of the instance's node lacks the feature `{feature}`; upgrade it", feature=str(feature))
