"""Repeats revocations in a ledger that has forgotten them. This is safe to repeat.

A rollback does so in a ledger of an earlier format, where it must leave no trace that looks like a daemon's write.
"""

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from sqlalchemy import Connection, inspect

from fleet.ledger.db.statements import NOW, Sql
from fleet.ledger.records.access import namespace_keys, revocations
from fleet.ledger.records.access.revocations import Kind, Revocation, secret_subject, token_subject

_NAMED = "namespace = :namespace AND name = :name"


class Replayed(NamedTuple):
    keys: list[str]  # as NAMESPACE/NAME
    nodes: list[str]
    grants: list[str]  # as `HOLDER in NAMESPACE`
    issuers: list[str]  # of the identity provider


def replay(conn: Connection, revoked: Collection[Revocation]) -> Replayed:
    """Return the keys and the nodes of which a secret was still valid, and the grants and the provider that were."""
    ends_us: dict[str, int] = {}
    for kind, subject, ends_at_us in revoked:
        if kind == Kind.SECRET:
            ends_us[subject] = min(ends_at_us, ends_us.get(subject, ends_at_us))
        elif kind == Kind.DELETED_FILE_KEY:
            namespace_keys.add_tombstone(conn, subject)
    schema = inspect(conn)
    tables = schema.get_table_names()
    keys = _end_secrets(conn, "namespace_keys", ends_us)
    if "read_only_keys" in tables:  # stored(0.5.0): such keys had their own table
        keys += _end_secrets(conn, "read_only_keys", ends_us)
    node_columns = {column["name"] for column in schema.get_columns("nodes")}
    token_column = "token_digest" if "token_digest" in node_columns else "token_hash"  # stored(0.5.0): its name
    tokens = {subject for kind, subject, _ in revoked if kind == Kind.NODE_TOKEN}
    nodes = _end_tokens(conn, token_column, tokens)
    grants = _delete(conn, "grants", Kind.GRANT, revoked) if "grants" in tables else []
    providers = _delete(conn, "identity_provider", Kind.PROVIDER, revoked) if "identity_provider" in tables else []
    if "revocations" in tables:
        revocations.add(conn, revoked)
    return Replayed(
        keys=sorted(keys),
        nodes=sorted(nodes),
        grants=sorted(f"{grant['holder']} in {grant['namespace']}" for grant in grants),
        issuers=[provider["issuer"] for provider in providers],
    )


def _delete(conn: Connection, table: str, kind: Kind, revoked: Collection[Revocation]) -> list[dict[str, Any]]:
    """Delete the rows whose ids are revoked, and return them."""
    ids = [revocation.subject for revocation in revoked if revocation.kind == kind]
    rows = Sql(f"SELECT * FROM {table} WHERE id IN :ids {{for_update}}").all(conn, ids=ids)
    Sql(f"DELETE FROM {table} WHERE id IN :ids").run(conn, ids=[row["id"] for row in rows])
    return rows


def _end_secrets(conn: Connection, table: str, ends_us: Mapping[str, int]) -> list[str]:
    delete = Sql(f"DELETE FROM {table} WHERE {_NAMED}")
    shorten = Sql(f"UPDATE {table} SET expires_at = :ends_at_us WHERE {_NAMED}")
    end_former = Sql(f"""
        UPDATE {table} SET former_hash = '', former_created_at = NULL, former_ends_at = NULL WHERE {_NAMED}
    """)
    now_us = NOW.scalar(conn)
    ended = set()
    for key in Sql(f"SELECT * FROM {table} {{for_update}}").all(conn):
        name = f"{key['namespace']}/{key['name']}"
        if key["former_hash"] and secret_subject(key["former_hash"], key["former_created_at"]) in ends_us:
            end_former.run(conn, key)
            ended.add(name)
        ends_at_us = ends_us.get(secret_subject(key["key_hash"], key["created_at"]))
        if ends_at_us is None:
            continue
        if ends_at_us <= now_us:
            delete.run(conn, key)
            ended.add(name)
        elif key["expires_at"] is None or ends_at_us < key["expires_at"]:  # the grace period of a rotation
            shorten.run(conn, key, ends_at_us=ends_at_us)
            ended.add(name)
    return list(ended)


def _end_tokens(conn: Connection, column: str, subjects: Collection[str]) -> list[str]:
    clear = Sql(f"UPDATE nodes SET {column} = '' WHERE id = :id AND {column} = :digest")
    nodes = Sql(f"SELECT id, name, {column} AS digest FROM nodes WHERE {column} <> ''").all(conn)
    revoked = [node for node in nodes if token_subject(node["digest"]) in subjects]
    for node in revoked:
        clear.run(conn, node)
    return [node["name"] for node in revoked]
