"""A key has a role, and may have a tag. A read-only key becomes a viewer.

Each secret of a key and each node's token has a lineage, which the events give as far back as they are kept.
"""

import hashlib
from dataclasses import dataclass
from typing import Any

from alembic import op
from sqlalchemy import JSON, Column, String, inspect

from fleet.ledger.migrations.rewriting import Row, batches, rewrite

revision = "r0049"
down_revision = "r0048"

NEW_SECRETS = """(object_type = 'namespace' AND message IN ('key created', 'key rotated', 'key replaced'))
    OR (object_type = 'node' AND message = 'node token made')"""
OF_KEYS = "JSON_EXTRACT(answer, '$.read_only') IS NOT NULL AND JSON_EXTRACT(answer, '$.created_at_us') IS NOT NULL"

Lineage = dict[str, Any]


def upgrade() -> None:
    present = {column["name"] for column in inspect(op.get_bind()).get_columns("namespace_keys")}
    for column in (
        Column("role", String(16), nullable=False, server_default="owner"),
        Column("tag", String(1129), nullable=True),
        Column("id", String(36), nullable=False, server_default=""),
        Column("lineage", JSON, nullable=True),
        Column("former_lineage", JSON, nullable=True),
    ):
        if column.name not in present:
            op.add_column("namespace_keys", column)
    op.create_index("ix_namespace_keys_id", "namespace_keys", ["id"], if_not_exists=True)
    if "token_lineage" not in {column["name"] for column in inspect(op.get_bind()).get_columns("nodes")}:
        op.add_column("nodes", Column("token_lineage", JSON, nullable=True))
    if "read_only" in present:
        op.execute("UPDATE namespace_keys SET role = 'viewer' WHERE read_only = 1")
        op.drop_column("namespace_keys", "read_only")
    rewrite("idempotency_keys", _key_answer, key=("namespace", "idempotency_key"), documents=("answer",), where=OF_KEYS)
    _trace_lineages()


def _key_answer(row: Row) -> Row:
    answer = dict(row["answer"])
    answer["role"] = "viewer" if answer.pop("read_only") else "owner"
    return {"answer": answer}


@dataclass
class _Key:
    id: str
    lineage: Lineage | None = None
    former_lineage: Lineage | None = None
    former_ends_at: int = 0


class _History:
    """The latest key of each `NAMESPACE/NAME`, as the events are read in their order."""

    def __init__(self) -> None:
        self.keys: dict[str, _Key] = {}
        self.tokens: dict[str, Lineage | None] = {}

    def key(self, name: str) -> _Key:
        """A key without an event of its creation is older than all events."""
        return self.keys.setdefault(name, _Key(_key_id(name, 0)))

    def add(self, event: Row) -> None:
        payload = event["payload"]
        if event["object_type"] == "node":
            self.tokens[event["object_id"]] = self._lineage(event)
            return
        name = f"{event['object_id']}/{payload.get('key')}"
        if event["message"] == "key created":
            self.keys[name] = _Key(_key_id(name, event["id"]), self._lineage(event))
            return
        key = self.key(name)
        lineage = self._lineage(event, key)
        key.former_lineage = key.lineage
        key.former_ends_at = event["at"] + payload.get("grace_seconds", 0) * 1_000_000
        key.lineage = lineage

    def _lineage(self, event: Row, rotated: _Key | None = None) -> Lineage | None:
        by = event["payload"].get("by")
        if not by:
            return None
        if "/" not in by:  # an API that has registered its host's admin key
            return {"made_by": by, "ancestors": []}
        maker = self.key(by)
        if maker is rotated:
            return maker.lineage
        # In a grace period, the event does not say which of the two secrets was used.
        used = [maker.lineage, maker.former_lineage if event["at"] < maker.former_ends_at else None]
        inherited = [ancestor for lineage in used if lineage for ancestor in lineage["ancestors"]]
        ancestors = dict.fromkeys([maker.id, *inherited])
        if rotated:
            ancestors.pop(rotated.id, None)
        return {"made_by": by, "ancestors": list(ancestors)}


def _key_id(name: str, event_id: int) -> str:
    """It is not random, so that a repeated revision gives the same ids."""
    return "key:" + hashlib.sha256(f"{name} {event_id}".encode()).hexdigest()[:32]


def _trace_lineages() -> None:
    history = _History()
    columns = ("object_type", "object_id", "message", "at")
    for events in batches("events", key=("id",), columns=columns, documents=("payload",), where=NEW_SECRETS):
        for event in events:
            history.add(event)

    def of_key(row: Row) -> Row:
        key = history.key(f"{row['namespace']}/{row['name']}")
        return {"id": key.id, "lineage": key.lineage, "former_lineage": key.former_lineage}

    def of_node(row: Row) -> Row:
        return {"token_lineage": history.tokens.get(row["name"])}

    lineages = ("lineage", "former_lineage")
    rewrite("namespace_keys", of_key, key=("namespace", "name"), documents=lineages, where="id = ''")
    untraced = "token_digest <> '' AND token_lineage IS NULL"
    rewrite("nodes", of_node, key=("id",), columns=("name",), documents=("token_lineage",), where=untraced)
