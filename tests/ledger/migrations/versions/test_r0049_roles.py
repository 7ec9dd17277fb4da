"""Keys get their roles, and their makers from the events, also if the revision is repeated."""

import json
from contextlib import closing
from typing import Any

from fleet.ledger.db import ledger_format, migrate
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespace_keys
from fleet.ledger.records.access.namespace_keys import KeyView
from fleet.model.access.actor import FLEET
from tests.support.ledger.fleet_setup import rows
from tests.support.ledger.old_rows import insert

# The events of the creation of `old` and `forgotten` are no longer kept.
HISTORY = [
    ("key replaced", "system/admin-file.c1", "sf-api@c1"),
    ("key created", "system/bob", "system/old"),
    ("key created", "shop/middle", "system/bob"),
    ("key created", "shop/orphan", "shop/middle"),
    ("key deleted", "shop/middle", "system/old"),
    ("key created", "shop/middle", "system/admin-file.c1"),
    ("key rotated", "shop/orphan", "shop/orphan"),
    ("key created", "shop/taken", "system/admin-file.c1"),
    ("key rotated", "shop/taken", "system/bob"),
    ("key created", "shop/reader", "system/bob"),
    ("key rotated", "shop/reader", "system/admin-file.c1"),
]
MAKERS = {
    "shop/forgotten": (None, False),
    "shop/middle": ("system/admin-file.c1", False),
    "shop/orphan": ("shop/middle", True),
    "shop/reader": ("system/admin-file.c1", False),
    "shop/taken": ("system/bob", False),
    "system/admin-file.c1": ("sf-api@c1", False),
    "system/bob": ("system/old", False),
    "system/old": (None, False),
}
ANSWER = {"namespace": "shop", "name": "k", "created_at_us": 1, "expires_at_us": None, "expired": False}


def add_rows(db: Database) -> None:
    for name in ("system", "shop"):
        insert(db, "namespaces", name=name)
    for key in MAKERS:
        namespace, name = key.split("/")
        more: dict[str, Any] = {}
        if name == "reader":
            more = {"read_only": 1, "former_hash": "former", "former_created_at": 1, "former_ends_at": 2**62}
        insert(db, "namespace_keys", namespace=namespace, name=name, key_hash=key, **more)
    for number, (message, key, by) in enumerate(HISTORY, start=1):
        namespace, name = key.split("/")
        subject = {"object_type": "namespace", "object_id": namespace}
        insert(db, "events", id=number, at=number, message=message, payload={"key": name, "by": by}, **subject)
    insert(db, "nodes", id=1, name="n1", token_digest="digest")
    subject = {"object_type": "node", "object_id": "n1"}
    insert(db, "events", id=99, at=99, message="node token made", payload={"by": "system/bob"}, **subject)
    insert(db, "idempotency_keys", idempotency_key="a", answer={**ANSWER, "read_only": True, "salt of its secret": "s"})
    insert(db, "idempotency_keys", idempotency_key="b", answer={**ANSWER, "read_only": False})
    insert(db, "idempotency_keys", idempotency_key="c", answer={"name": "shop", "created_at_us": 1})


def test_keys_get_roles_and_makers(ledger_url: str) -> None:
    with closing(Database(ledger_url)) as db:
        migrate.run_alembic(db, "r0048")
        add_rows(db)

        migrate.run_alembic(db, "r0049")
        db.unit(lambda conn: ledger_format.store(conn, "r0048"))
        migrate.migrate(db)

        keys = [*namespace_keys.listing(db, "shop", 9), *namespace_keys.listing(db, "system", 9)]
        assert {f"{key.namespace}/{key.name}": (key.made_by, key.maker_deleted) for key in keys} == MAKERS
        assert {key.name: key.role for key in keys if key.role != "owner"} == {"reader": "viewer"}
        made = namespace_keys.delete_key(db, "system", "old", by=FLEET)
        found = [(key.name, key.former_only) for key in made.keys]
        assert found == [("orphan", False), ("reader", True), ("taken", False), ("bob", False)]
        assert made.nodes == ("n1",)
        assert namespace_keys.delete_key(db, "shop", "middle", by=FLEET).keys == ()
        stored = rows(db, "SELECT answer FROM idempotency_keys ORDER BY idempotency_key")
        reader, owner, other = (json.loads(row["answer"]) for row in stored)
        assert reader.pop("salt of its secret") == "s"
        assert (KeyView(**reader).role, KeyView(**owner).role) == ("viewer", "owner")
        assert other == {"name": "shop", "created_at_us": 1}
