"""The token of a node. Only its hash is stored."""

import hmac
from dataclasses import asdict, dataclass
from typing import NamedTuple

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import FreshSelect, Sql
from fleet.ledger.records import events
from fleet.ledger.records.access import access_lock, lineages, revocations
from fleet.ledger.records.requests import idempotency
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.access.actor import Actor
from fleet.model.access.maker import Maker

_FROM = "FROM nodes WHERE name = :name AND state <> 'deleted'"
READ = FreshSelect(f"SELECT token_digest, id, daemon_release {_FROM}")
LOCK = Sql(f"SELECT token_digest, id, {{now}} AS now_us {_FROM} {{for_update}}")
SET = Sql("UPDATE nodes SET token_digest = :token_hash, token_lineage = :lineage WHERE id = :id")


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeTokenView:
    node: str
    created_at_us: int
    expires_at_us: int | None = None


class TokenOwner(NamedTuple):
    node_id: int
    release: str | None  # see `releases.py`


def verify(db: Database, name: str, token_hash: str) -> TokenOwner | None:
    """Return the node if this is the hash of its token."""
    node = READ.first(db, name=name)
    if node is None or not hmac.compare_digest(node["token_digest"] or "", token_hash):
        return None
    return TokenOwner(node["id"], node["daemon_release"])


def store(
    db: Database,
    name: str,
    token_hash: str,
    keyed: Keyed | None = None,
    *,
    by: Actor,
    maker: Maker | None = None,
    expires_at_us: int | None = None,
) -> NodeTokenView | None:
    """Set or replace the token. None: the node does not exist. `expires_at_us` is stored only for retries."""

    def work(conn: Connection) -> NodeTokenView | None:
        if (node := LOCK.first(conn, name=name)) is None:
            return None
        access_lock.take(conn)
        SET.run(conn, id=node["id"], token_hash=token_hash, lineage=lineages.of_new_secret(conn, maker, by).stored)
        if node["token_digest"] != token_hash:
            revocations.add_token(conn, node["token_digest"])
        events.record(conn, "node", name, "node token made", {"replaced": bool(node["token_digest"])}, by=by)
        view = NodeTokenView(node=name, created_at_us=node["now_us"], expires_at_us=expires_at_us)
        idempotency.keep(conn, keyed, asdict(view))
        return view

    return db.unit_once(work, lambda conn, _: LOCK.scalar(conn, name=name) == token_hash)


def end_with_node(conn: Connection, name: str) -> None:
    """Record that the token ends with the removal of its locked node."""
    revocations.add_token(conn, LOCK.scalar(conn, name=name))


def revoke(db: Database, name: str, *, by: Actor) -> bool | None:
    """Delete the token and return whether there was one. None: the node does not exist."""

    def work(conn: Connection) -> str | None:
        if (node := LOCK.first(conn, name=name)) is None:
            return None
        if node["token_digest"]:
            SET.run(conn, id=node["id"], token_hash="", lineage=None)
            revocations.add_token(conn, node["token_digest"])
            events.record(conn, "node", name, "node token revoked", {}, by=by)
        return str(node["token_digest"])

    revoked = db.unit_once(work, lambda conn, old_hash: LOCK.scalar(conn, name=name) != old_hash)
    return None if revoked is None else bool(revoked)
