"""When `fleet ctl upgrade-ledger` and `migrate-db` print the steps of an upgrade."""

import pytest

from fleet.cli.outcome import INTERRUPTED
from fleet.ledger.db import migrate
from fleet.ledger.upgrades import changes
from fleet.services.upgrade_steps import catalogue
from tests.support.ledger.upgrades import LAST_FORMAT, interrupt, upgrade_site

pytestmark = [pytest.mark.system, pytest.mark.parametrize("ledger_url", ["sqlite"], indirect=True)]

STEPS = ["Water the plants.", "Feed the cat."]


@pytest.fixture
def site(ledger_url, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(catalogue, "SUBJECTS", [lambda _db: STEPS[:1], lambda _db: [], lambda _db: STEPS[1:]])
    with upgrade_site(ledger_url, tmp_path, monkeypatch, capsys) as made:
        yield made


def test_upgrade_prints_the_steps_each_time_and_a_later_roll_out_does_not(site):
    site.load()

    first = site.succeeds("upgrade-ledger", site.backups)
    repeated = site.ctl("upgrade-ledger", site.backups, as_json=False)

    assert first["steps"] == STEPS
    assert repeated.out.endswith("What you must do:\n1. Water the plants.\n2. Feed the cat.\n")
    assert site.succeeds("migrate-db")["steps"] == []


def test_plain_migration_prints_the_steps_if_it_ends_an_interrupted_upgrade(site):
    site.load()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(changes, "store_digests", interrupt)
        assert site.ctl("upgrade-ledger", site.backups).code == INTERRUPTED

    assert site.succeeds("migrate-db")["steps"] == STEPS


@pytest.mark.parametrize("reached", [LAST_FORMAT, "r0038"])
def test_plain_migration_prints_the_steps_once(site, reached):
    site.load()
    migrate.run_alembic(site.db, reached)

    assert site.succeeds("migrate-db")["steps"] == STEPS
    assert site.succeeds("migrate-db")["steps"] == []


@pytest.mark.parametrize("reached", [None, LAST_FORMAT])
def test_new_fleet_has_no_steps(site, reached):
    if reached:
        migrate.run_alembic(site.db, reached)

    migrated = site.ctl("migrate-db", as_json=False)

    assert (migrated.code, "must do" in migrated.out) == (0, False)
