"""Which fleets get the nightly policy."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from alembic.migration import MigrationContext
from alembic.operations import Operations

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db.database import Database
from fleet.ledger.db.migrate import migrate
from fleet.ledger.migrations.versions import r0041_nightly_snapshots as revision
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.snapshots import snapshot_policies
from fleet.model.snapshots.snapshot_policy import CLUSTER
from fleet.names import SYSTEM
from tests.support.ledger import fleet_setup

HOUR_US = 3_600_000_000


@pytest.fixture
def new(sqlite_url: str) -> Iterator[Database]:
    with closing(Database(sqlite_url)) as db:
        migrate(db)
        namespaces.ensure(db, SYSTEM)
        yield db


def upgrade_twice(db: Database) -> None:
    for _ in range(2):
        with db.migration_engine.begin() as conn, Operations.context(MigrationContext.configure(conn)):
            revision.upgrade()


@pytest.mark.parametrize(
    ("target", "zone"),
    [("../usr/share/zoneinfo/Asia/Tokyo", "Asia/Tokyo"), ("/usr/share/zoneinfo/Etc/UTC", "UTC"), (None, "UTC")],
)
def test_new_fleet_gets_the_night_of_its_host(db: Database, tmp_path: Path, monkeypatch, target, zone) -> None:
    monkeypatch.setattr(revision, "LOCAL_TIME", tmp_path / "localtime")
    if target:
        revision.LOCAL_TIME.symlink_to(target)

    upgrade_twice(db)

    (policy,) = snapshot_policies.listing(db, None, 9)
    assert (policy.scope, policy.every_seconds, policy.keep) == (CLUSTER, 86_400, 7)
    assert (policy.window, str(policy.zone)) == ("01:00-05:00", zone)
    assert 2 * HOUR_US < policy.begins_at_us - now_us(db) <= 3 * HOUR_US


def test_existing_fleet_gets_no_policy(db: Database) -> None:
    fleet_setup.register(db, "a")

    upgrade_twice(db)

    assert snapshot_policies.listing(db, None, 9) == []


def test_changed_policy_begins_at_once_and_a_removed_one_stays_away(new: Database) -> None:
    snapshot_policies.change(new, CLUSTER, {"keep": 3}, by="")
    migrate(new)
    policy = snapshot_policies.get(new, CLUSTER)
    assert (policy.keep, policy.window, policy.begins_at_us) == (3, "01:00-05:00", 0)

    snapshot_policies.remove(new, CLUSTER, by="")
    migrate(new)
    assert snapshot_policies.get(new, CLUSTER) is None
