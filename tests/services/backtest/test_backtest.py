"""Back-tests of requests that the real API has answered. External instances need no worker."""

import os
import sys
from collections.abc import Iterator
from typing import Any

import psutil
import pytest

from fleet import bootstrap
from fleet.config import load_settings
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.history import backtests, request_history
from fleet.model.scheduling.backtest import BacktestRequest
from fleet.services.backtest import jobs
from fleet.services.backtest.comparison import compare
from tests.servers import wait_until
from tests.support.api.api_client import TOKEN, client_for
from tests.support.api.served import METRICS, As, assert_problem
from tests.support.databases.time_travel import ago

PATH = "/admin/backtests"
DAY = 86_400
MONTH = {"history_seconds": 30 * DAY}
NODE = {"cpus": 6, "memory_mb": 65536, "disk_gb": 1000}  # two of its threads are reserved


@pytest.fixture
def admin(db: Database, tmp_path) -> Iterator[As]:
    """Each node admits four vCPUs."""
    namespaces.ensure(db, "system")
    url = db.url.render_as_string(hide_password=False)
    settings = load_settings(None, {"FLEET_BLOBS_PATH": str(tmp_path), "FLEET_DATABASE_URL": url})
    with client_for(bootstrap.with_parts(settings, db, lambda _wake: None, {})) as client:
        caller = As.with_token(client, TOKEN)
        caller.put("/admin/config/CPU_OVERCOMMIT_RATIO", {"value": 1})
        for name in ("n1", "n2"):
            caller.post("/nodes", {"name": name, "labels": {"rack": name}})
            caller.put(f"/nodes/{name}/metrics", {"age_seconds": 0, "metrics": {**METRICS, "cpu_schedulable": 4}})
        yield caller


def create(admin: As, name: str, status: int = 201, **fields: Any) -> None:
    answer = admin.post("/instances", {"name": name, "cpus": 4, "memory_mb": 64, "external": True, **fields})
    assert answer.status_code == status, answer.text


def report_of(db: Database, **fields: Any) -> dict[str, Any]:
    return compare(db, BacktestRequest(**MONTH | fields), lambda _part: None)


def refusals(report: dict[str, Any]) -> list[int]:
    return [row["refused"] for row in (report["recorded"], *report["variants"])]


def ended(admin: As, backtest: dict[str, Any]) -> dict[str, Any]:
    path = f"{PATH}/{backtest['id']}"
    wait_until(lambda: admin.get(path).json()["state"] != "running", seconds=200, what="the back-test's end")
    return admin.get(path).json()


def test_window_starts_with_older_instances_and_follows_deletes(db: Database, admin: As, monkeypatch) -> None:
    monkeypatch.setattr(request_history, "PAGE_ROWS", 1)
    with ago(db, 40 * DAY):
        create(admin, "gone")
        admin.delete("/instances/gone")
        create(admin, "stays", placement={"node": "n1"})
        create(admin, "leaves", placement={"node": "n2"})
    with ago(db, 70):  # the nodes publish again before the next request
        create(admin, "early", 507)
        admin.delete("/instances/leaves")
    create(admin, "fits")
    create(admin, "late", 507)

    report = report_of(db, settings={"CPU_OVERCOMMIT_RATIO": 2})

    assert (report["requests"], report["existing_instances"], refusals(report)) == (3, 2, [2, 2, 0])
    changed = report["variants"][1]
    assert (changed["name"], changed["newly_placed"], changed["newly_refused"]) == ("CPU_OVERCOMMIT_RATIO=2", 2, 0)
    assert changed["difference_points"] == pytest.approx(-66.67, abs=0.01)
    assert refusals(report_of(db, add_nodes=[{"count": 1, **NODE}])) == [2, 2, 1]
    smaller = report_of(db, without_nodes=["n2"])["variants"][1]
    assert (smaller["nodes"], smaller["refused"], smaller["existing_without_node"]) == (1, 3, 1)


def test_custom_resources_are_taken_and_given_back(db: Database, admin: As) -> None:
    admin.put("/nodes/n1", {"custom_resources": {"licence": 1}})
    licensed = {"cpus": 1, "custom_resources": {"licence": 1}}
    with ago(db, 70):
        create(admin, "first", **licensed)
        create(admin, "second", 507, **licensed)
        admin.delete("/instances/first")
    create(admin, "third", **licensed)

    assert refusals(report_of(db)) == [1, 1]
    assert refusals(report_of(db, without_nodes=["n1"]))[2] == 3
    admin.put("/nodes/n1", {"custom_resources": {"licence": 2}})
    assert refusals(report_of(db)) == [1, 0]


def test_pins_and_labels_count_and_other_features_are_reported(db: Database, admin: As) -> None:
    create(admin, "a", placement={"node": "n1"}, affinity={"prefer_with_tag": ["x"]})
    create(admin, "b", 507, placement={"labels": {"rack": "n1"}})
    create(admin, "b", 507, placement={"labels": {"rack": "n1"}})
    create(admin, "c", wait_for_capacity_seconds=60)
    create(admin, "d", 202, wait_for_capacity_seconds=60)

    report = report_of(db, strategies=["best-fit", "load-aware"])

    assert [variant["name"] for variant in report["variants"]] == ["current settings", "best-fit"]
    assert refusals(report) == [3, 3, 3]
    counts = {entry["feature"]: entry["count"] for entry in report["ignored"]}
    assert counts == {"affinity": 1, "wait_for_capacity": 2, "repeated_refusal": 1}


def test_what_a_hard_claim_refused_stays_refused(db: Database, admin: As) -> None:
    admin.put("/admin/config/CLAIM_ENFORCEMENT", {"value": "hard"})
    limits = {"limit_cpus": 4, "limit_memory_mb": 1024, "limit_disk_gb": 0, "expires_in_seconds": None}
    admin.post("/auth/namespaces/system/claims", limits)
    create(admin, "a")
    create(admin, "b", 403)

    report = report_of(db)

    assert report["variants"][0]["refused_by_code"] == {"claim_exceeded": 1}
    assert [(entry["feature"], entry["count"]) for entry in report["ignored"]] == [("claim", 2)]


def test_report_says_when_retention_or_the_limit_shortens_the_window(db: Database, admin: As) -> None:
    with ago(db, 5):
        create(admin, "a")
        create(admin, "b")
    create(admin, "c", 507)

    assert "DECISIONS_RETENTION_DAYS" not in str(report_of(db)["notes"])
    assert "DECISIONS_RETENTION_DAYS is 30" in report_of(db, history_seconds=31 * DAY)["notes"][0]
    cut = report_of(db, limit=1)
    assert (cut["requests"], cut["existing_instances"], refusals(cut)) == (1, 2, [1, 1])
    assert "more requests than the limit of 1" in cut["notes"][0]


def test_report_warns_when_instances_come_and_go_between_a_few_samples(db: Database, admin: As) -> None:
    with ago(db, 3600):
        create(admin, "stays")
    create(admin, "brief")
    assert "too fast" not in str(report_of(db, limit=1)["notes"])
    admin.delete("/instances/brief")

    assert "1 of 1 instances were gone within the 60 s" in str(report_of(db, limit=1)["notes"])
    assert "too fast" not in str(report_of(db)["notes"])


def test_range_of_chance_includes_the_lent_lifetimes(db: Database, admin: As) -> None:
    """The model has no cordon and places `refused`. That makes room for `last` only with the lifetime of `brief`."""
    on_n1 = {"placement": {"node": "n1"}}
    with ago(db, 900):
        create(admin, "stays", placement={"node": "n2"})
        create(admin, "brief", **on_n1)
    with ago(db, 800):
        admin.delete("/instances/brief")
    admin.post("/nodes/n1/cordon")
    with ago(db, 600):
        create(admin, "refused", 507)
    admin.post("/nodes/n1/uncordon")
    create(admin, "last", **on_n1)

    assert "the current settings refuse 0.0 % to 25.0 %" in str(report_of(db)["notes"])


def test_invalid_backtests_name_the_cause_and_store_nothing(db: Database, admin: As) -> None:
    with ago(db, 40 * DAY):
        create(admin, "too-old")
    assert "there is no history" in assert_problem(admin.post(PATH, MONTH), 400, "invalid_request")["detail"]
    create(admin, "a")

    for fields, cause in (
        ({"settings": {"CPU_OVERCOMIT_RATIO": 2}}, "did you mean CPU_OVERCOMMIT_RATIO"),
        ({"settings": {"CPU_OVERCOMMIT_RATIO": "lots"}}, "lots"),
        ({"settings": {"CPU_MODEL": "EPYC"}}, "CPU_MODEL has no effect"),
        ({"settings": {"PLACEMENT_STRATEGY": "worst"}}, "no strategy is called 'worst'"),
        ({"strategies": ["best-fit", "worst"]}, "no strategy is called 'worst'"),
        ({"without_nodes": ["n11"]}, "is called n11; did you mean n1?"),
        ({"without_nodes": ["n1", "n2"]}, "no node would be left"),
        ({"add_nodes": [{"count": 0, **NODE}]}, "count"),
    ):
        assert cause in assert_problem(admin.post(PATH, MONTH | fields), 400, "invalid_request")["detail"]
    assert admin.get(PATH).json()["items"] == []


def test_one_runs_at_a_time_in_a_process_of_low_priority_that_a_cancel_ends(admin: As, monkeypatch) -> None:
    command = [sys.executable, "-c", "import signal; print(7, flush=True); signal.pause()"]
    monkeypatch.setattr(jobs, "COMMAND", command)
    monkeypatch.setattr(jobs, "HEARTBEAT_SECONDS", 0.05)
    create(admin, "a")
    path = admin.post(PATH, MONTH).headers["Location"]
    try:
        wait_until(lambda: admin.get(path).json()["progress_percent"] == 7, seconds=60, what="progress")
        (child,) = (child for child in psutil.Process().children() if child.name() and child.cmdline() == command)
        assert child.nice() == max(jobs.NICENESS, os.nice(0))
        assert "another back-test runs" in assert_problem(admin.post(PATH, MONTH), 409, "conflict")["detail"]
    finally:
        assert admin.post(f"{path}/cancel").json()["state"] == "cancelled"

    wait_until(lambda: not child.is_running(), seconds=60, what="the end of the process")


def test_crashed_or_abandoned_backtest_fails_and_blocks_no_other(db: Database, admin: As, monkeypatch) -> None:
    monkeypatch.setattr(jobs, "COMMAND", ["false"])
    monkeypatch.setattr(backtests, "KEPT", 2)
    create(admin, "a")
    with ago(db, backtests.SILENT_SECONDS_MAX + 1):
        backtests.begin(db, "abandoned", MONTH, "somebody")
    assert admin.get(PATH).json()["items"][0]["error"] == backtests.ABANDONED

    for _ in range(2):
        assert "ended with the status 1" in ended(admin, admin.post(PATH, MONTH).json())["error"]
    assert backtests.get(db, "abandoned") is None
