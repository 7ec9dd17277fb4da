"""Rules under contention: repeated concurrent placements of one group on a real MariaDB.

The naive control trusts the cluster view that all racers decided on, and so violates the rules.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from fleet.ledger.db.database import Database
from tests.support.ledger import fleet_setup
from tests.support.scale.sizes import sized
from tests.support.services import placement_setup, rule_setup
from tests.support.services.rule_setup import Racers, apart, codes, places

pytestmark = pytest.mark.slow

ROUNDS = sized(4, soak=15)
NAMES = ("a", "b", "c", "d")


@pytest.fixture
def racers(maria: Database, mariadb_ledger_url: str) -> Iterator[Racers]:
    """Eight processes on four nodes, two in each rack."""
    ctx = placement_setup.context(maria)
    for at, name in enumerate(NAMES):
        placement_setup.node(maria, ctx, name, {"rack": f"r{at // 2}"})
    with rule_setup.racing(mariadb_ledger_url, 8) as running:
        yield running


def test_eight_anti_affine_racers_place_one_per_node_rest_refused(maria: Database, racers: Racers) -> None:
    for round_ in range(ROUNDS):
        body = apart(f"db-{round_}")
        outcomes = racers.run(rule_setup.creating(body))
        assert places(outcomes) == list(NAMES)
        assert codes(outcomes) == ["affinity_unsatisfied"] * 4
    fleet_setup.assert_exact(maria)


def test_rack_anti_affinity_places_two_in_two_racks(maria: Database, racers: Racers) -> None:
    for round_ in range(ROUNDS):
        body = apart(f"db-{round_}", within="rack")
        outcomes = racers.run(rule_setup.creating(body))
        assert [{"a": 0, "b": 0, "c": 1, "d": 1}[name] for name in places(outcomes)] == [0, 1]
        assert codes(outcomes) == ["affinity_unsatisfied"] * 6
    fleet_setup.assert_exact(maria)


def test_eight_racers_excluding_tag_place_one_per_node(maria: Database, racers: Racers) -> None:
    for round_ in range(ROUNDS):
        role = f"role=web-{round_}"
        body = {"tags": {"role": f"web-{round_}"}, "affinity": {"require_without_tag": [role]}}
        outcomes = racers.run(rule_setup.creating(body))
        assert places(outcomes) == list(NAMES)
        assert codes(outcomes) == ["affinity_unsatisfiable"] * 4


@pytest.mark.parametrize("within", [None, "rack"])
def test_walk_that_trusts_view_violates_anti_affinity(
    racers: Racers, monkeypatch: pytest.MonkeyPatch, within: str | None
) -> None:
    rule_setup.naively(monkeypatch)
    rule_setup.admit_in_turn(monkeypatch)

    outcomes = racers.run(rule_setup.creating(apart("db", within=within)))

    assert len(places(outcomes)) == racers.size
