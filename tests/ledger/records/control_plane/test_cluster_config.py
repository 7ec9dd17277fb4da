"""Stored configuration: each change, and only a change, writes one event with the old value and the actor."""

from __future__ import annotations

import json
from typing import Any

import pytest

from fleet.ledger.db import database, sessions
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_rows, samples
from fleet.ledger.records import events
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.config.config_value import ConfigError
from fleet.model.nodes.sample import SampleIn
from fleet.services.base.configuration import Configuration
from tests.support.databases.row_locks import open_transaction
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import events_of, execute, rows
from tests.support.races import race_runner

KEY = "CLEANER_DELAY_SECONDS"
WRITERS = 6


def changes(db: Database) -> list[dict[str, Any]]:
    return [json.loads(found["payload"]) for found in events_of(db, cluster_config.CHANGED)]


def test_change_records_actor_and_both_values(db: Database) -> None:
    set_now = cluster_config.store(db, KEY, "60", by="system/ops")
    cluster_config.store(db, KEY, "90", by="ctl:ann@control")

    first, second = changes(db)
    assert first == {
        "key": KEY,
        "old": "3600",
        "new": "60",
        "old_is_default": True,
        "new_is_default": False,
        "by": "system/ops",
    }
    assert (second["old"], second["new"], second["old_is_default"], second["by"]) == (
        "60",
        "90",
        False,
        "ctl:ann@control",
    )
    assert (set_now.value, set_now.is_set, set_now.updated_by) == ("60", True, "system/ops")
    assert set_now.updated_at_us is not None


def test_storing_same_value_writes_no_event_and_keeps_actor(db: Database) -> None:
    before = cluster_config.store(db, "CPU_OVERCOMMIT_RATIO", "2.50", by="system/ops")

    after = cluster_config.store(db, "CPU_OVERCOMMIT_RATIO", "2.50", by="system/other")

    assert after == before
    assert len(changes(db)) == 1


def test_explicitly_set_default_stays_set(db: Database) -> None:
    found = cluster_config.store(db, KEY, "3600", by="system/ops")

    assert (found.is_set, found.value) == (True, "3600")
    assert [(one["old"], one["new"], one["old_is_default"]) for one in changes(db)] == [("3600", "3600", True)]


def test_reset_restores_default_and_records_actor(db: Database) -> None:
    cluster_config.store(db, KEY, "60", by="system/ops")

    found = cluster_config.reset(db, KEY, by="system/second")

    assert (found.value, found.is_set, found.updated_by) == ("3600", False, "system/second")
    assert found.updated_at_us is not None
    last = changes(db)[-1]
    assert (last["old"], last["new"], last["new_is_default"]) == ("60", "3600", True)
    assert cluster_config.load(db).cleaner_delay_seconds == 3600


def test_resetting_unset_key_writes_no_event(db: Database) -> None:
    found = cluster_config.reset(db, KEY, by="system/ops")

    assert (found.is_set, found.updated_at_us, found.updated_by) == (False, None, "")
    assert changes(db) == []
    assert rows(db, "SELECT name FROM config") == []


@pytest.mark.parametrize("key", ["NODE_LABELS", "SPAWN_COMMAND", "CPU_OVERCOMIT_RATIO"])
def test_non_cluster_key_is_not_stored(db: Database, key: str) -> None:
    with pytest.raises(ConfigError):
        cluster_config.store(db, key, "1", by="system/ops")
    with pytest.raises(ConfigError):
        cluster_config.reset(db, key, by="system/ops")

    assert rows(db, "SELECT name FROM config") == []
    assert changes(db) == []


def test_actor_of_setting_outlives_its_event(db: Database) -> None:
    cluster_config.store(db, KEY, "60", by="system/ops")
    execute(db, "DELETE FROM events")

    assert cluster_config.entry(db, KEY).updated_by == "system/ops"


def test_reset_is_reported_despite_key_of_newer_version(db: Database) -> None:
    insert = "INSERT INTO config (name, value, updated_at, updated_by) VALUES (:name, '1', 0, '')"
    execute(db, insert, name="OF_A_NEWER_VERSION")
    cluster_config.store(db, KEY, "60", by="system/ops")
    cluster_config.reset(db, KEY, by="system/other")

    assert cluster_config.entry(db, KEY).updated_by == "system/other"


def guarded_store(db: Database, pause: race_runner.Pause, value: str) -> None:
    cluster_config.store(db, KEY, value, by=f"system/{value}")


def naively(db: Database, pause: race_runner.Pause, value: str) -> None:
    """A naive store that reads the old value before taking a lock."""
    old = cluster_config.entry(db, KEY).value
    pause()

    def work(conn: Any) -> None:
        cluster_config.LOCK.run(conn, name=KEY)
        cluster_config.STORE.run(conn, name=KEY, value=value, by="")
        payload = {"key": KEY, "old": old, "new": value}
        events.record(conn, "cluster", "config", cluster_config.CHANGED, payload, by=FLEET)

    db.unit(work)


def is_a_chain(found: list[dict[str, Any]], last: str) -> bool:
    """Return whether each old value was written by another change and appears as old value once."""
    old_values, new_values = [one["old"] for one in found], [one["new"] for one in found]
    return sorted(old_values) == sorted(["3600", *(value for value in new_values if value != last)])


@pytest.mark.parametrize(("job", "sound"), [(guarded_store, True), (naively, False)])
def test_two_writers_never_report_same_former_value(
    db: Database, db_url: str, job: race_runner.Job, *, sound: bool
) -> None:
    with race_runner.Threads(db_url, WRITERS) as crew:
        answers = crew.run(job, [(str(10 + at),) for at in range(WRITERS)])

    assert [answer for answer in answers if isinstance(answer, Exception)] == []
    found = changes(db)
    assert len(found) == WRITERS
    assert is_a_chain(found, cluster_config.entry(db, KEY).value) is sound


def test_every_process_sees_change_within_cache_timeout(db: Database, db_url: str) -> None:
    clock = [0.0]
    other = Database(db_url, pool_size=1)
    here, there = Configuration(db, lambda: clock[0]), Configuration(other, lambda: clock[0])
    assert (here().cleaner_delay_seconds, there().cleaner_delay_seconds) == (3600, 3600)

    cluster_config.store(db, KEY, "60", by="system/ops")
    here.forget()

    assert here().cleaner_delay_seconds == 60
    clock[0] = 4.9
    assert there().cleaner_delay_seconds == 3600
    clock[0] = 5.0
    assert there().cleaner_delay_seconds == 60
    other.close()


@pytest.mark.parametrize(("key", "dimension"), cluster_config.RATIOS.items())
def test_new_ratio_changes_limits_and_totals_at_once(db, key, dimension):
    node_id = fleet_setup.node(db, cpus=4)
    before, column = fleet_setup.row(db, node_id), f"limit_{dimension}"

    cluster_config.store(db, key, "2", by=FLEET)
    after = fleet_setup.row(db, node_id)
    assert after[column] == fleet_setup.cluster(db)[f"total_{dimension}"] == 2 * before[column]
    assert {name for name in before if before[name] != after[name]} <= {column, "generation", "updated_at"}

    default = float(cluster_config.reset(db, key, by=FLEET).value)
    assert fleet_setup.row(db, node_id)[column] == default * before[column]
    fleet_setup.assert_exact(db)


def test_locked_node_does_not_block_new_ratio_on_other_nodes(maria, monkeypatch):
    nodes = [fleet_setup.node(maria, cpus=4) for _ in range(2)]
    monkeypatch.setattr(database, "UNIT_ATTEMPTS_MAX", 1)
    monkeypatch.setattr(sessions, "LOCK_WAIT_SECONDS", 0)
    maria.close()
    with open_transaction(maria) as conn:
        node_rows.lock(conn, nodes[0])
        cluster_config.store(maria, "CPU_OVERCOMMIT_RATIO", "unlimited", by=FLEET)
    maria.close()

    assert [fleet_setup.row(maria, node_id)["limit_cpus"] for node_id in nodes] == [4, None]
    fleet_setup.assert_exact(maria)


def test_new_ratio_uses_callers_reservations_for_node_without_any(db):
    node_id = fleet_setup.register(db, "old")
    samples.publish(db, [SampleIn("old", {"is_hypervisor": True, "cpu_threads": 16})], fleet_setup.PLAIN)

    cluster_config.store(db, "CPU_OVERCOMMIT_RATIO", "2", reservations={"node_cpu_reservation_threads": 6}, by=FLEET)

    assert fleet_setup.row(db, node_id)["limit_cpus"] == 20
