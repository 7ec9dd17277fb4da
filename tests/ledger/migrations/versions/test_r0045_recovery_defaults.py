"""An existing fleet keeps the recovery that it had, whatever its size and its fence devices."""

import pytest
from alembic.migration import MigrationContext
from alembic.operations import Operations

from fleet.ledger.db.database import Database
from fleet.ledger.migrations.versions import r0045_recovery_defaults
from fleet.ledger.records.control_plane import cluster_config, summaries
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.model.access.actor import FLEET
from fleet.model.config.recovery_defaults import RecoveryBasis
from fleet.services.upgrade_steps import recovery
from tests.support.ledger.fleet_setup import rows
from tests.support.services import placement_setup


def upgrade_twice(db: Database) -> None:
    for _ in range(2):
        with db.migration_engine.begin() as conn, Operations.context(MigrationContext.configure(conn)):
            r0045_recovery_defaults.upgrade()
    db.unit(lambda conn: cluster_config.store_basis(conn, RecoveryBasis(has_fence_device=True, is_small=True)))


def recovery_of(db: Database) -> tuple[bool, bool, bool, bool, str]:
    config = cluster_config.load(db)
    automatic = (config.auto_evacuate, config.auto_return, config.auto_leave_broken_host)
    return (*automatic, config.fence_control_hosts, config.recovery_pace)


@pytest.fixture
def existing(db: Database) -> Database:
    placement_setup.node(db, placement_setup.context(db), "a")
    return db


def test_new_fleet_gets_the_new_defaults(db: Database) -> None:
    upgrade_twice(db)

    assert (recovery_of(db), rows(db, "SELECT name FROM config")) == ((True, True, True, True, "fast"), [])


def test_existing_fleet_keeps_the_old_ones_and_learns_how_to_change_that(existing: Database) -> None:
    upgrade_twice(existing)

    assert recovery_of(existing) == (False, False, False, False, "normal")
    automatic, control_hosts, pace = recovery.steps(existing)
    assert automatic.endswith("for AUTO_EVACUATE, AUTO_RETURN, AUTO_LEAVE_BROKEN_HOST.")
    assert "unset-config FENCE_CONTROL_HOSTS" in control_hosts
    assert "unset-config RECOVERY_PACE" in pace


@pytest.mark.parametrize(
    ("forecast", "fences_control_hosts"),
    [({}, True), ({"a": ["cordoned", ""]}, True), ({"a": ["manual", ""]}, False), (None, False)],
)
def test_control_hosts_are_fenced_only_where_they_were(
    existing: Database, forecast: dict[str, list[str]] | None, fences_control_hosts: bool
) -> None:
    for name in ("AUTO_EVACUATE", "AUTO_RETURN", "AUTO_LEAVE_BROKEN_HOST"):
        cluster_config.store(existing, name, "true", by=FLEET)
    cluster_config.store(existing, "RECOVERY_PACE", "fast", by=FLEET)
    if forecast is not None:
        existing.unit(lambda conn: summaries.store(conn, Subject.RECOVERY_OBSTACLES, forecast))

    upgrade_twice(existing)

    assert recovery_of(existing) == (True, True, True, fences_control_hosts, "fast")
    assert len(recovery.steps(existing)) == (0 if fences_control_hosts else 1)
