"""Refusing an operation for which the host of its node lacks a feature."""

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.ledger.nodes.node_registry import NodeView
from fleet.model.errors import Conflict
from fleet.model.nodes.features import Feature, lacking_in_words


def feature_refusal(node: NodeView | None, feature: Feature) -> Conflict | None:
    """A node without a report passes: it is simulated, or has no guests yet."""
    if node is None or node.worker is None or feature in node.worker.get("features", ()):
        return None
    return Conflict(f"the instance's node lacks {lacking_in_words([feature])}", feature=str(feature))


def has_feature(db: Database, node_name: str | None, feature: Feature) -> bool:
    return feature_refusal(node_registry.get(db, node_name or ""), feature) is None


def require_feature(db: Database, node_name: str | None, feature: Feature) -> None:
    refusal = feature_refusal(node_registry.get(db, node_name or ""), feature)
    if refusal is not None:
        raise refusal
