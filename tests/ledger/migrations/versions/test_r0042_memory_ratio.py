"""Which fleets get the earlier default of RAM_OVERCOMMIT_RATIO stored."""

from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.upgrades import earlier_ratio
from tests.support.ledger.earlier_ratio import run_revision, unconfigured_fleet

KEY = "RAM_OVERCOMMIT_RATIO"


def test_existing_fleet_keeps_its_ratio_until_it_is_checked(db):
    unconfigured_fleet(db, a=[])

    run_revision(db)
    run_revision(db)

    assert cluster_config.entry(db, KEY).value == "3.0"
    assert earlier_ratio.author(db) == earlier_ratio.UNCHECKED


def test_ratio_of_the_operator_stays(db):
    unconfigured_fleet(db, a=[])
    stored = cluster_config.store(db, KEY, "1.5", by="system/ops")

    run_revision(db)

    assert cluster_config.entry(db, KEY) == stored


def test_new_fleet_gets_no_row(db):
    run_revision(db)

    assert earlier_ratio.author(db) is None
