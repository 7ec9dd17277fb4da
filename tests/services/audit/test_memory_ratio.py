"""When an upgrade lowers RAM_OVERCOMMIT_RATIO to its default."""

import pytest

from fleet.ledger.nodes import samples
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.upgrades import activity, earlier_ratio
from fleet.model.access.actor import FLEET
from fleet.services.audit import memory_ratio
from fleet.services.audit.upgrade import run_migration
from tests.support.ledger.earlier_ratio import NODE_MB, run_revision, unconfigured_fleet
from tests.support.ledger.fleet_setup import assert_exact, claim, execute, rows

KEY = "RAM_OVERCOMMIT_RATIO"
HALF_MB = NODE_MB // 2


def upgraded_ratio(db):
    run_revision(db)
    run_migration(db, None)
    return cluster_config.entry(db, KEY).value


def limits_mb(db):
    return {row["limit_memory_mb"] for row in rows(db, "SELECT limit_memory_mb FROM scheduler_node_capacity")}


@pytest.mark.parametrize(
    "guests_mb",
    [{"a": [HALF_MB], "b": [HALF_MB]}, {"a": [HALF_MB, HALF_MB]}],
    ids=["each node just fits into the other", "a single node cannot be evacuated at any ratio"],
)
def test_fleet_that_fits_gets_the_default_and_its_limits(db, guests_mb):
    unconfigured_fleet(db, **guests_mb)
    written = activity.read(db)

    assert upgraded_ratio(db) == "1.0"
    assert earlier_ratio.author(db) is None
    assert limits_mb(db) == {NODE_MB}
    assert activity.read(db) == written  # a rollback would take it for the work of a daemon
    assert_exact(db)


@pytest.mark.parametrize(
    ("guests_mb", "misfit"),
    [
        ({"a": [], "b": [HALF_MB, HALF_MB + 1], "c": []}, "the instances of node b"),
        ({"a": [HALF_MB], "b": [HALF_MB + 1]}, "the evacuation of node a"),
        ({"a": [5000], "b": [4000], "c": [4000]}, "the evacuation of node a"),
    ],
    ids=["a node", "an evacuation", "an evacuation that fits only in sum"],
)
def test_fleet_that_would_not_fit_keeps_its_ratio(db, guests_mb, misfit):
    unconfigured_fleet(db, **guests_mb)

    assert upgraded_ratio(db) == "3.0"
    assert memory_ratio.misfit(db) == misfit
    assert limits_mb(db) == {3 * NODE_MB}


@pytest.mark.parametrize(
    "change", ["sample_at = sample_at - 3600000000", "state = 'missing'", "scheduling = 'cordoned'"]
)
def test_evacuation_counts_on_nodes_that_are_away_during_the_upgrade(db, change):
    unconfigured_fleet(db, a=[HALF_MB], b=[HALF_MB + 1])
    execute(db, f"UPDATE scheduler_node_capacity SET {change}")

    assert upgraded_ratio(db) == "3.0"


def test_evacuation_does_not_rely_on_a_cordoned_node(db):
    unconfigured_fleet(db, a=[HALF_MB], b=[HALF_MB + 1], spare=[])
    samples.set_scheduling(db, "spare", "cordoned", by=FLEET)

    assert upgraded_ratio(db) == "3.0"


@pytest.mark.parametrize(
    ("claimed_mb", "survive", "ratio"),
    [(2 * NODE_MB - 64, "none", "1.0"), (2 * NODE_MB - 63, "none", "3.0"), (NODE_MB, "node", "3.0")],
)
def test_claims_must_fit_beside_the_other_instances(db, claimed_mb, survive, ratio):
    unconfigured_fleet(db, a=[64], b=[])
    cluster_config.store(db, "SURVIVE", survive, by=FLEET)
    claim(db, limit=(1, claimed_mb, 1), namespace="shop")

    assert upgraded_ratio(db) == ratio


def test_ratio_that_the_operator_has_set_stays_although_the_fleet_fits(db):
    unconfigured_fleet(db, a=[64], b=[])
    cluster_config.store(db, KEY, "3.0", by=FLEET)

    assert upgraded_ratio(db) == "3.0"


def test_interrupted_check_keeps_the_ratio_and_is_repeated(db, monkeypatch):
    unconfigured_fleet(db, a=[64], b=[])
    with monkeypatch.context() as patch:
        patch.setattr(memory_ratio, "misfit", lambda _db: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            upgraded_ratio(db)
    assert cluster_config.entry(db, KEY).value == "3.0"

    run_migration(db, None)

    assert cluster_config.entry(db, KEY).value == "1.0"


def test_kept_ratio_is_not_lowered_by_a_later_roll_out(db):
    unconfigured_fleet(db, a=[HALF_MB], b=[HALF_MB + 1])
    assert upgraded_ratio(db) == "3.0"
    execute(db, "UPDATE node_metrics SET metrics = JSON_SET(metrics, '$.memory_max', 65536)")
    execute(db, "UPDATE node_metrics SET metrics = JSON_SET(metrics, '$.memory_available', 65536)")
    assert memory_ratio.misfit(db) is None

    run_migration(db, None)

    assert cluster_config.entry(db, KEY).value == "3.0"
