"""Creates and revokes the tokens of nodes."""

from collections.abc import Mapping
from typing import Any

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_tokens
from fleet.ledger.nodes.node_tokens import NodeTokenView
from fleet.ledger.records.idempotency import Keyed
from fleet.model.errors import NotFound
from fleet.services.access.authentication import NODE_TOKEN_PREFIX, Caller, hashed_token, require_admin
from fleet.services.inventory.nodes import NO_NODE
from fleet.services.scheduling.idempotency import RetryKey, once_secret

NewToken = tuple[NodeTokenView, str]


def create(db: Database, caller: Caller, node: str, retry_key: RetryKey | None, *, secret: str) -> NewToken:
    """Replace the node's token. A retry with the same `retry_key` returns the same token."""
    require_admin(caller)
    prefix = f"{NODE_TOKEN_PREFIX}{node}."

    def make(generated: str, keyed: Keyed | None) -> NewToken:
        view = node_tokens.store(db, node, hashed_token(prefix + generated), keyed, by=caller.by)
        if view is None:
            raise NotFound(NO_NODE)
        return view, prefix + generated

    def replay(generated: str, stored: Mapping[str, Any]) -> NewToken:
        return NodeTokenView(**stored), prefix + generated

    return once_secret(db, retry_key, "node token", node, secret=secret, make=make, replay=replay)


def revoke(db: Database, caller: Caller, node: str) -> None:
    require_admin(caller)
    revoked = node_tokens.revoke(db, node, by=caller.by)
    if not revoked:
        raise NotFound(NO_NODE if revoked is None else "the node has no token")
