"""Namespace keys: the old secret after a rotation, and removal of expired keys."""

from __future__ import annotations

import json
from typing import Any

import pytest

from fleet.ledger.checks import retention
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespace_keys, namespaces
from fleet.ledger.records.access.namespace_keys import Credential, KeySecret, KeyView
from fleet.ledger.records.control_plane import leases
from fleet.model.access.actor import FLEET
from fleet.model.base.timestamps import iso
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.errors import Conflict
from tests.servers import wait_until
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup

SECOND = 1_000_000
ACTOR = "system/ops"


@pytest.fixture(autouse=True)
def _tenant(db: Database) -> None:
    namespaces.create(db, "tenant", by=ACTOR)


def make(db: Database, name: str = "k", *, seconds: int | None = None) -> KeyView:
    made = namespace_keys.create_key(
        db, "tenant", name, KeySecret(f"hash of {name}", None if seconds is None else seconds * SECOND), by=ACTOR
    )
    assert made is not None
    return made


def rotate(
    db: Database, *, grace: int = 0, seconds: int | None = None, same: bool = True, name: str = "k", new: str = "new"
) -> KeyView | None:
    return namespace_keys.rotate_key(
        db,
        "tenant",
        name,
        KeySecret(new, None if seconds is None else seconds * SECOND, f"of {new}"),
        grace_us=grace * SECOND,
        same_lifetime=same,
        by=ACTOR,
    )


def secrets_of(db: Database, name: str = "k") -> dict[str, Credential]:
    return {one.key_hash: one for one in namespace_keys.credentials(db, "tenant", name)}


def events(db: Database, message: str) -> list[dict[str, Any]]:
    return [{**json.loads(event["payload"]), "on": event["object_id"]} for event in fleet_setup.events_of(db, message)]


def test_rotation_without_grace_leaves_one_secret(db: Database) -> None:
    made = make(db)

    rotated = rotate(db)

    assert rotated is not None
    assert rotated.created_at_us >= made.created_at_us
    assert (rotated.expires_at_us, rotated.former_ends_at_us) == (None, None)
    (only,) = namespace_keys.credentials(db, "tenant", "k")
    assert (only.key_hash, only.selector, only.former) == ("new", "of new", False)


def test_both_secrets_are_valid_and_distinguishable_during_grace(db: Database) -> None:
    made = make(db)

    with time_travel.still(db) as now:
        rotated = rotate(db, grace=100)
        found = secrets_of(db)

    assert rotated is not None
    assert rotated.former_ends_at_us == now + 100 * SECOND
    assert set(found) == {"hash of k", "new"}
    former = found["hash of k"]
    assert former.former
    assert former.created_at_us == made.created_at_us
    assert former.left_us == 100 * SECOND
    (listed,) = namespace_keys.listing(db, "tenant", 10)
    assert listed == rotated


def test_grace_period_expires(db: Database) -> None:
    with time_travel.ago(db, 200):
        make(db)
        rotate(db, grace=100)
        assert set(secrets_of(db)) == {"hash of k", "new"}

    assert set(secrets_of(db)) == {"new"}
    assert namespace_keys.listing(db, "tenant", 10)[0].former_ends_at_us is None
    assert rotate(db, grace=100, new="newer") is not None
    assert set(secrets_of(db)) == {"new", "newer"}


@pytest.mark.matrix
@pytest.mark.parametrize(("former_seconds", "new_seconds"), [(50, None), (None, 50), (50, 60), (60, 50)])
def test_old_secret_outlives_neither_its_own_nor_new_expiry(
    db: Database, former_seconds: int | None, new_seconds: int | None
) -> None:
    with time_travel.still(db) as now:
        make(db, seconds=former_seconds)

        rotated = rotate(db, grace=100, seconds=new_seconds, same=False)

    assert rotated is not None
    assert rotated.former_ends_at_us == now + 50 * SECOND


def test_rotated_key_keeps_its_lifetime_by_default(db: Database) -> None:
    make(db, seconds=1000)

    same = rotate(db)
    assert same is not None
    assert same.expires_at_us is not None
    assert 999 * SECOND <= same.expires_at_us - same.created_at_us <= 1001 * SECOND
    shorter = rotate(db, seconds=10, same=False)
    assert shorter is not None
    assert shorter.expires_at_us is not None
    assert shorter.expires_at_us - shorter.created_at_us <= 11 * SECOND
    endless = rotate(db, seconds=None, same=False)
    assert endless is not None
    assert endless.expires_at_us is None


def test_overlapping_grace_is_refused_and_zero_grace_ends_old_secrets(db: Database) -> None:
    make(db)
    rotate(db, grace=100)

    with pytest.raises(Conflict) as refused:
        rotate(db, grace=100, new="newer")
    assert refused.value.extra["state"] == "rotating"
    [until] = [iso(found.former_ends_at_us) for found in namespace_keys.listing(db, "tenant", 10)]
    assert f"valid until {until};" in refused.value.detail
    assert set(secrets_of(db)) == {"hash of k", "new"}

    rotate(db, grace=0, new="newest")
    assert set(secrets_of(db)) == {"newest"}


def test_unknown_key_is_not_rotated(db: Database) -> None:
    assert rotate(db, name="absent") is None
    make(db)
    namespaces.delete(db, "tenant", by=FLEET)
    assert rotate(db) is None


def test_key_that_has_not_expired_keeps_its_name(db: Database) -> None:
    make(db, seconds=1000)

    with pytest.raises(Conflict):
        make(db)


def test_expired_key_is_listed_unusable_and_replaceable(db: Database) -> None:
    make(db, seconds=1)

    wait_until(lambda: namespace_keys.listing(db, "tenant", 10)[0].expired, seconds=10, what="the key expires")

    assert secrets_of(db) == {}
    assert make(db).expired is False
    assert len(namespace_keys.listing(db, "tenant", 10)) == 1


def test_rotation_revives_expired_key_without_old_secret(db: Database) -> None:
    make(db, seconds=1)
    wait_until(lambda: namespace_keys.listing(db, "tenant", 10)[0].expired, seconds=10, what="the key expires")

    rotated = rotate(db, grace=100)

    assert rotated is not None
    assert (rotated.expired, rotated.former_ends_at_us) == (False, None)
    assert set(secrets_of(db)) == {"new"}


def test_reconciler_removes_long_expired_keys_and_records_it(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    make(db, "old", seconds=1)
    make(db, "young", seconds=1000)
    make(db, "endless")
    wait_until(lambda: namespace_keys.listing(db, "tenant", 10)[1].expired, seconds=10, what="the key expires")
    lease = leases.acquire(db, "reconciler", "tests", 600)
    assert lease is not None

    assert retention.sweep(db, lease, ClusterConfig())["expired_keys"] == 0
    monkeypatch.setattr(namespace_keys, "EXPIRED_KEPT_SECONDS", 0)
    assert retention.sweep(db, lease, ClusterConfig())["expired_keys"] == 1

    assert [key.name for key in namespace_keys.listing(db, "tenant", 10)] == ["endless", "young"]
    assert events(db, "expired key removed") == [{"key": "old", "by": "reconciler", "on": "tenant"}]


def test_key_events_record_actor_and_lifetime(db: Database) -> None:
    make(db, seconds=60)
    rotate(db, grace=5)
    namespace_keys.replace_key(db, "tenant", "k", "again", by=ACTOR)
    namespace_keys.delete_key(db, "tenant", "k", by=ACTOR)
    namespaces.delete(db, "tenant", by=ACTOR)

    on = {"by": ACTOR, "on": "tenant"}
    assert events(db, "namespace created") == [on]
    assert events(db, "key created") == [{"key": "k", "role": "owner", "lifetime_seconds": 60, **on}]
    assert events(db, "key rotated") == [
        {"key": "k", "role": "owner", "lifetime_seconds": 60, "grace_seconds": 5, **on}
    ]
    assert events(db, "key replaced") == [{"key": "k", **on}]
    assert events(db, "key deleted") == [{"key": "k", **on}]
    assert events(db, "namespace deleted") == [on]


def test_only_a_usable_key_of_the_admin_counts_as_its_last(db: Database) -> None:
    namespaces.ensure(db, "system")
    for name, lifetime_us in {"expired": 0, "suspended": None, "k": None}.items():
        namespace_keys.create_key(db, "system", name, KeySecret(name, lifetime_us), by=ACTOR)
    fleet_setup.execute(db, "UPDATE namespace_keys SET suspended = 1 WHERE name = 'suspended'")
    make(db)

    with pytest.raises(Conflict, match="key k is the last usable one of namespace system; create another one first"):
        namespace_keys.delete_key(db, "system", "k", by=ACTOR)

    assert events(db, "key deleted") == []
    assert namespace_keys.delete_key(db, "system", "expired", by=ACTOR)
    assert not namespace_keys.delete_key(db, "system", "expired", by=ACTOR)
    assert namespace_keys.delete_key(db, "tenant", "k", by=ACTOR), "other namespaces may be without a key"


@pytest.mark.parametrize("lifetime_us", [None, 9000 * SECOND])
def test_key_expires_no_later_than_its_bound(db: Database, lifetime_us: int | None) -> None:
    end = make(db, seconds=3000).expires_at_us

    made = namespace_keys.create_key(db, "tenant", "child", KeySecret("hash", lifetime_us, not_after_us=end), by=FLEET)

    assert made.expires_at_us == end


def test_tombstone_keeps_hash_of_deleted_key(db: Database) -> None:
    make(db)

    namespace_keys.delete_key(db, "tenant", "k", tombstone=True, by=FLEET)

    assert namespace_keys.tombstones(db) == ["hash of k"]
