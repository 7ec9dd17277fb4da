"""Creates and revokes the tokens of nodes."""

from collections.abc import Mapping
from typing import Any

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_tokens
from fleet.ledger.nodes.node_tokens import NodeTokenView
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.access.permissions import Permission
from fleet.model.errors import NotFound
from fleet.services.access.authentication import Caller, hashed_token, node_token
from fleet.services.base.idempotency import RetryKey, once_secret
from fleet.services.inventory import nodes

NewToken = tuple[NodeTokenView, str]


def create(db: Database, caller: Caller, node: str, retry_key: RetryKey | None, *, secret: str) -> NewToken:
    """Replace the node's token with one that expires with the caller's key. A retry returns the same token."""
    caller.require(Permission.MANAGE_CLUSTER)

    def make(generated: str, keyed: Keyed | None) -> NewToken:
        token = node_token(node, generated, caller.expires_at_us)
        view = node_tokens.store(
            db, node, hashed_token(token), keyed, by=caller.by, maker=caller.maker, expires_at_us=caller.expires_at_us
        )
        if view is None:
            raise nodes.no_such(db, node)
        return view, token

    def replay(generated: str, stored: Mapping[str, Any]) -> NewToken:
        view = NodeTokenView(**stored)
        return view, node_token(node, generated, view.expires_at_us)

    return once_secret(db, retry_key, "node token", node, secret=secret, make=make, replay=replay)


def revoke(db: Database, caller: Caller, node: str) -> None:
    caller.require(Permission.MANAGE_CLUSTER)
    revoked = node_tokens.revoke(db, node, by=caller.by)
    if not revoked:
        raise nodes.no_such(db, node) if revoked is None else NotFound("the node has no token")
