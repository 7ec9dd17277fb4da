"""`fleet resources`: the capacity table on narrow and wide terminals."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from fleet.ledger.checks import reconcile_history
from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane import leases
from fleet.services.monitoring import verification
from tests.support.api.served import As, Ended, Names, Served
from tests.support.databases import time_travel
from tests.support.ledger.fleet_setup import execute


@pytest.fixture
def node(served: Served, admin: As, new_name: Names) -> str:
    """A new node, cordoned so that other tests place nothing on it."""
    name = new_name("hv")
    served.node(name)
    admin.post(f"/nodes/{name}/cordon")
    return name


def line_of(ended: Ended, name: str) -> str:
    (found,) = [line for line in ended.out.splitlines() if line.startswith(name)]
    return found


def test_narrow_table_shows_free_and_total(
    fleet: Callable[..., Ended], node: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fleet.cli.printing.output.terminal_width", lambda _stream: 80)

    ended = fleet("resources")

    assert ended.code == 0, ended
    assert max(map(len, ended.out.splitlines())) <= 80
    assert line_of(ended, node).split() == [node, "cordoned", "42/42", "54.5/188.0", "980/980", "0.5", "0"]
    assert "The total counts only hypervisors that accept instances." in ended.out
    for said in ("cpus", "memory_mb", "claims_unused", "counted. Left: for namespaces without a claim"):
        assert said in ended.out


def test_wide_table_shows_ledger_and_measured_values(fleet: Callable[..., Ended], node: str) -> None:
    ended = fleet("resources")

    assert line_of(ended, node).split()[:8] == [node, "cordoned", "42", "0", "0", "42", "42", "0.5"]


def test_machine_output_has_every_value(fleet: Callable[..., Ended], node: str) -> None:
    simple = fleet("resources", "--simple").out.splitlines()
    found = fleet("resources", "--json").json

    columns = simple[0].split(",")
    (line,) = [row.split(",") for row in simple if row.startswith(f"{node},")]
    row = dict(zip(columns, line, strict=True))
    assert (row["cpu_limit"], row["takes_none_because"], row["queue_waiting"]) == ("42", "cordoned", "0")
    assert found["per_node"][node]["cpu_committed_row_present"] is True
    assert found["capacity_degraded"] is False
    assert {"total", "nodes", "cluster", "drift", "last_pass"} <= set(found)


# It breaks a service of its own, so once is enough.
@pytest.mark.system
@pytest.mark.parametrize("served", ["sqlite"], indirect=True)
def test_ledger_problems_are_reported(
    fleet: Callable[..., Ended], tmp_path: Path, redis_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = f"sqlite:///{tmp_path / 'ledger.db'}"
    with Served(tmp_path, url, redis_url, workers=1) as own:
        monkeypatch.setenv("FLEET_URL", own.url)
        monkeypatch.setenv("FLEET_KEY_FILE", str(own.key_file))
        own.node("hv-1")
        db = Database(url)
        never = fleet("resources").out
        correct = fleet("resources", "--verify").out
        execute(db, "UPDATE scheduler_node_capacity SET used_cpus = 7")
        kept = {"row": "node 1", "figure": "used_cpus", "old": 3, "new": 0}
        db.unit(
            lambda conn: reconcile_history.record_ended(
                conn, {"duration_ms": 12, "corrections": 1, "corrected": [kept]}
            )
        )
        db.unit(lambda conn: reconcile_history.record_failed(conn, {"code": "x", "error": "the database went away"}))
        with time_travel.ago(db, 600):
            verification.store_if_due(db, leases.acquire(db, "reconciler", "test", 60), 300)
        drifted = fleet("resources").out
        execute(db, "UPDATE events SET at = at - 1200000000 WHERE message = :m", m=reconcile_history.ENDED)
        execute(db, "ALTER TABLE scheduler_node_capacity RENAME TO away")
        degraded = fleet("resources", "--verify").out
        db.close()

    assert "No reconcile pass has succeeded yet" in never
    assert "The reconciler has not verified the ledger yet" in never
    assert "Verified now: every counter agreed with the charges." in correct
    assert re.search(r"Verified 1\dmin.* ago, found 1: node hv-1 used_cpus is 7, should be 0", drifted)
    assert "The counters cannot be compared with the charges now." in degraded
    assert "took 12 ms, corrected 1: node hv-1 used_cpus 3 to 0." in drifted
    assert "none has succeeded since: the database went away" in drifted
    assert "No pass has succeeded for more than 15min: is sf-reconciler running?" in degraded
    assert "The ledger's counters cannot be read now" in degraded
    line = next(row for row in degraded.splitlines() if row.startswith("hv-1"))
    assert line.split()[:7] == ["hv-1", "yes", "-", "-", "0", "-", "42"]
