"""Node tokens: one per node, deleted permanently with the node."""

from __future__ import annotations

import json

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_tokens, samples
from fleet.model.access.actor import FLEET
from fleet.model.errors import Forbidden, NotFound
from fleet.services.access.authentication import Caller, hashed_token
from fleet.services.base.idempotency import RetryKey
from fleet.services.inventory.node_tokens import create, revoke
from tests.support.ledger import fleet_setup

ADMIN = Caller(namespace="system", key="ops")
SECRET = "s" * 40


def test_new_token_replaces_old_token(db: Database) -> None:
    fleet_setup.register(db, "n1")

    _, first = create(db, ADMIN, "n1", None, secret=SECRET)
    _, second = create(db, ADMIN, "n1", None, secret=SECRET)

    assert first != second
    assert node_tokens.verify(db, "n1", hashed_token(second))
    assert [json.loads(event["payload"]) for event in fleet_setup.events_of(db, "node token made")] == [
        {"replaced": False, "by": "system/ops"},
        {"replaced": True, "by": "system/ops"},
    ]


def test_token_changes_require_admin_and_existing_node(db: Database) -> None:
    fleet_setup.register(db, "n1")
    for caller in (Caller(namespace="tenant", key="k"), Caller(namespace="", node="n1")):
        with pytest.raises(Forbidden):
            create(db, caller, "n1", None, secret=SECRET)
        with pytest.raises(Forbidden):
            revoke(db, caller, "n1")
    for name in ("absent", "a b"):
        with pytest.raises(NotFound):
            create(db, ADMIN, name, None, secret=SECRET)
        with pytest.raises(NotFound):
            revoke(db, ADMIN, name)
    assert not node_tokens.READ.scalar(db, name="n1")


def test_revoked_token_is_deleted_and_cannot_be_revoked_again(db: Database) -> None:
    fleet_setup.register(db, "n1")
    create(db, ADMIN, "n1", None, secret=SECRET)

    revoke(db, ADMIN, "n1")

    assert not node_tokens.READ.scalar(db, name="n1")
    with pytest.raises(NotFound):
        revoke(db, ADMIN, "n1")
    assert len(fleet_setup.events_of(db, "node token revoked")) == 1


def test_token_of_removed_node_is_not_restored_by_reregistration(db: Database) -> None:
    fleet_setup.register(db, "n1")
    create(db, ADMIN, "n1", None, secret=SECRET)

    samples.remove_node(db, "n1", by=FLEET)
    assert not node_tokens.READ.scalar(db, name="n1")

    fleet_setup.register(db, "n1")
    assert not node_tokens.READ.scalar(db, name="n1")


def test_stored_answer_lacks_key_that_token_is_derived_from(db: Database) -> None:
    fleet_setup.register(db, "n1")
    key = RetryKey(namespace="system", key="known-to-the-client-only", digest="d")

    first, retried = (create(db, ADMIN, "n1", key, secret=SECRET) for _ in range(2))
    _, after_rotation = create(db, ADMIN, "n1", key, secret="r" * 40)

    assert first == retried
    assert key.key not in str(fleet_setup.rows(db, "SELECT * FROM idempotency_keys"))
    assert node_tokens.verify(db, "n1", hashed_token(after_rotation))
