"""Read-only keys share their names and their life cycle with the other keys."""

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespace_keys, namespaces
from fleet.ledger.records.access.namespace_keys import KeySecret
from fleet.model.access.actor import FLEET
from fleet.model.access.rights import OWNER, VIEWER
from fleet.model.errors import Conflict
from tests.support.ledger.fleet_setup import execute, rows


@pytest.fixture(autouse=True)
def _tenant(db: Database) -> None:
    namespaces.create(db, "tenant", by=FLEET)


def make(db: Database, name: str, *, read_only: bool) -> None:
    rights = VIEWER if read_only else OWNER
    assert namespace_keys.create_key(db, "tenant", name, KeySecret(f"hash of {name}"), rights=rights, by=FLEET)


def listed(db: Database, limit: int = 10, after: str = "") -> list[tuple[str, bool]]:
    return [(key.name, key.read_only) for key in namespace_keys.listing(db, "tenant", limit, after)]


def test_both_kinds_are_paged_together(db: Database) -> None:
    for name in "dcba":
        make(db, name, read_only=name in "ac")

    assert listed(db, 3) == [("a", True), ("b", False), ("c", True)]
    assert listed(db, 3, "b") == [("c", True), ("d", False)]


@pytest.mark.parametrize("read_only", [True, False])
def test_name_is_taken_for_the_other_kind_until_the_key_expires(db: Database, read_only: bool) -> None:
    make(db, "k", read_only=read_only)

    with pytest.raises(Conflict, match="already has a key named k"):
        make(db, "k", read_only=not read_only)
    execute(db, "UPDATE namespace_keys SET expires_at = 1")
    make(db, "k", read_only=not read_only)

    assert listed(db) == [("k", not read_only)]


def test_rotation_gives_neither_secret_more_rights(db: Database) -> None:
    make(db, "k", read_only=True)

    namespace_keys.rotate_key(db, "tenant", "k", KeySecret("new"), grace_us=60_000_000, same_lifetime=False, by=FLEET)

    assert [credential.rights for credential in namespace_keys.credentials(db, "tenant", "k")] == [VIEWER, VIEWER]


def test_read_only_keys_are_removed_after_their_expiry_and_with_their_namespace(db: Database) -> None:
    for name in ("expired", "valid"):
        make(db, name, read_only=True)
    execute(db, "UPDATE namespace_keys SET expires_at = 1 WHERE name = 'expired'")

    assert db.unit(lambda conn: namespace_keys.forget_expired_keys(conn, {"age_us": 0, "batch": 10})) == 1
    assert listed(db) == [("valid", True)]
    assert namespaces.delete(db, "tenant", by=FLEET)
    assert rows(db, "SELECT name FROM namespace_keys") == []
