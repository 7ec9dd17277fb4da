"""The alerts and the dashboard are complete and use existing metrics; alerts fire only when they should."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import httpx
import pytest
import yaml

from fleet.api.app import application
from fleet.api.problems import CODES
from fleet.ledger.checks import reconcile_history
from fleet.model.conditions.condition import TRAITS, ConditionKind
from tests.provision import PROMETHEUS, PROMTOOL, required
from tests.servers import HOST, Server, wait_until
from tests.support.api.served import METRICS_TOKEN
from tests.support.api.tls_api import ServedWithTls
from tools.reference.metrics import metric_names

pytestmark = pytest.mark.system

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "deploy" / "monitoring"
RUNBOOK = ROOT / "docs" / "reference" / "alerts.md"
METRIC = re.compile(r"\b(?:scheduler|fleet|node)_[a-z0-9_]+\b")
STRING = re.compile(r'"[^"]*"')
SEVERITIES = {"critical", "warning", "info"}
# The first four must fire while the ledger is down. The last also covers lost instances that are no condition yet.
ALERTS_WITHOUT_CONDITION = {
    "FleetGaleraStalled",
    "FleetGaleraMemberLost",
    "FleetReplicaDetached",
    "FleetReplicaNotApplying",
    "FleetInstancesLost",
}
SCRAPE_SECONDS = 15


def rules() -> list[Mapping[str, Any]]:
    document = yaml.safe_load((FOLDER / "alerts.yml").read_text(encoding="utf-8"))
    return [rule for group in document["groups"] for rule in group["rules"]]


def cases() -> list[Mapping[str, Any]]:
    document = yaml.safe_load((FOLDER / "alerts.test.yml").read_text(encoding="utf-8"))
    found: list[Mapping[str, Any]] = document["tests"]
    return found


def dashboard() -> dict[str, Any]:
    found: dict[str, Any] = json.loads((FOLDER / "grafana-dashboard.json").read_text(encoding="utf-8"))
    return found


def expressions() -> Iterator[tuple[str, str]]:
    """Each expression of the dashboard, with the title of its panel."""
    for panel in dashboard()["panels"]:
        for target in panel.get("targets", []):
            yield panel["title"], target["expr"]


def named_in(expression: str) -> set[str]:
    return set(METRIC.findall(STRING.sub('""', expression)))


@pytest.mark.parametrize("rule", rules(), ids=lambda rule: rule["alert"])
def test_alert_uses_existing_metrics_and_gives_meaning_and_action(rule: Mapping[str, Any]) -> None:
    named = named_in(rule["expr"])

    assert named <= metric_names()
    assert named or "up{" in rule["expr"]
    if rule["alert"] == "FleetCondition":  # a label of the rule would replace the condition's severity
        assert "labels" not in rule
    else:
        assert rule["labels"]["severity"] in SEVERITIES
    assert rule["annotations"]["summary"].endswith(".")
    assert rule["annotations"]["runbook"] == f"docs/reference/alerts.md#{rule['alert'].lower()}"


def test_alerts_match_runbook_sections() -> None:
    sections = re.findall(r"^### (Fleet\w+)$", RUNBOOK.read_text(encoding="utf-8"), re.MULTILINE)

    assert sections == [rule["alert"] for rule in rules()]


def test_codes_and_paths_in_alerts_exist() -> None:
    paths = set(application("0").openapi()["paths"])
    text = "\n".join(rule["expr"] for rule in rules()) + "\n".join(expression for _, expression in expressions())

    for codes in re.findall(r'code=~?"([^"]+)"', text):
        assert set(codes.split("|")) <= set(CODES)
    assert set(re.findall(r'path="([^"]+)"', text)) <= paths


def test_stale_reconciler_alert_matches_admin_view_threshold() -> None:
    (rule,) = [rule for rule in rules() if rule["alert"] == "FleetReconcilerStale"]

    assert rule["expr"].endswith(f"> {reconcile_history.STALE_SECONDS}")


def test_alert_of_a_condition_reads_that_condition() -> None:
    read = {rule["alert"]: re.findall(r'fleet_condition\{(?:kind=|id=~?)"(\w+)', rule["expr"]) for rule in rules()}
    of_conditions = {alert for traits in TRAITS.values() for alert in traits.alerts}

    assert {alert for alert, kinds in read.items() if kinds} == of_conditions - ALERTS_WITHOUT_CONDITION
    assert all(alert in TRAITS[ConditionKind(kind)].alerts for alert, kinds in read.items() for kind in kinds)


def test_every_alert_is_tested_both_firing_and_silent() -> None:
    fires, silent = set(), 0
    for case in cases():
        expected = [sample["labels"] for one in case["promql_expr_test"] for sample in one["exp_samples"]]
        fires |= {name for labels in expected for name in re.findall(r'alertname="(\w+)"', labels)}
        silent += any(not one["exp_samples"] for one in case["promql_expr_test"])

    assert fires == {rule["alert"] for rule in rules()}
    assert silent >= len(cases()) - 1


def test_healthy_fleet_fixture_has_every_alert_metric() -> None:
    (healthy,) = [case for case in cases() if case["name"] == "a healthy fleet is silent"]
    series = {series["series"].partition("{")[0] for series in healthy["input_series"]}

    assert set().union(*(named_in(rule["expr"]) for rule in rules())) <= series


def test_dashboard_can_be_imported() -> None:
    board = dashboard()
    identifiers = [panel["id"] for panel in board["panels"]]
    variables = {variable["name"]: variable["type"] for variable in board["templating"]["list"]}

    assert board["schemaVersion"] >= 36
    assert (board["id"], board["uid"], board["title"]) == (None, "fleet-overview", "fleet")
    assert len(set(identifiers)) == len(identifiers)
    assert variables["datasource"] == "datasource"
    for panel in board["panels"]:
        if panel["type"] != "row":
            assert panel["datasource"]["uid"] == "${datasource}", panel["title"]
            assert panel["fieldConfig"]["defaults"]["unit"], panel["title"]
            assert panel["description"], panel["title"]
            assert panel["targets"], panel["title"]
    used = set(re.findall(r"\$(\w+)", " ".join(expression for _, expression in expressions())))
    assert used <= set(variables)


def test_panels_do_not_overlap() -> None:
    taken: set[tuple[int, int]] = set()
    for panel in dashboard()["panels"]:
        at = panel["gridPos"]
        cells = {(x, y) for x in range(at["x"], at["x"] + at["w"]) for y in range(at["y"], at["y"] + at["h"])}
        assert at["x"] + at["w"] <= 24
        assert not cells & taken, panel["title"]
        taken |= cells


def test_dashboard_shows_every_metric_except_listed_omissions() -> None:
    named = {metric for _, expression in expressions() for metric in named_in(expression)}
    # Other panels imply whether a node counts and when a pass ended. Sums of seconds only serve averages.
    left_out = {
        "scheduler_capacity_node_counted",
        "scheduler_capacity_last_success_timestamp_seconds",
        *(name for name in metric_names() if name.endswith("_sum")),
        "fleet_decision_seconds_count",
        *(name for name in metric_names() if name.startswith(("guest_", "fleet_guest_"))),  # off by default
    }

    assert named <= metric_names()
    assert metric_names() - named == left_out


def test_prometheus_accepts_rules_and_scrape(tmp_path: Path) -> None:
    promtool = required(PROMTOOL)
    folder = shutil.copytree(FOLDER, tmp_path / "prometheus")
    (folder / "fleet.token").write_text(METRICS_TOKEN)
    for what, name in (("rules", "alerts.yml"), ("config", "prometheus.yml")):
        done = ran(promtool.path, "check", what, str(folder / name))
        assert done.returncode == 0, done.stdout + done.stderr


class Prometheus(Server):
    name = "prometheus"

    def _command(self, port: int) -> list[str]:
        options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={HOST}:{port}"]
        return [str(self.program.path), *options]

    def _answers(self, port: int) -> bool:
        try:
            return httpx.get(f"http://{HOST}:{port}/-/ready").is_success
        except httpx.HTTPError:
            return False


def test_shipped_configuration_scrapes_an_api_with_tls(tmp_path: Path) -> None:
    api = ServedWithTls(tmp_path)
    prometheus = Prometheus(required(PROMETHEUS))
    config = yaml.safe_load((FOLDER / "prometheus.yml").read_text(encoding="utf-8"))
    config["scrape_configs"][0]["static_configs"] = [{"targets": [f"{HOST}:{api.port}"]}]
    (prometheus.folder / "prometheus.yml").write_text(yaml.safe_dump(config), encoding="utf-8")
    shutil.copy(FOLDER / "alerts.yml", prometheus.folder)
    shutil.copy(api.ca_file, prometheus.folder / "fleet-ca.pem")
    (prometheus.folder / "fleet.token").write_text(f"{METRICS_TOKEN}\n")

    def values(metric: str) -> list[str]:
        answer = httpx.get(f"http://{HOST}:{prometheus.port}/api/v1/query", params={"query": metric})
        return [series["value"][1] for series in answer.json()["data"]["result"]]

    with api, prometheus:
        wait_until(lambda: bool(values("up")), seconds=60, what="Prometheus tries to scrape", poll_seconds=0.5)

        assert values('up{job="fleet"}') == values("fleet_ledger_up") == ["1"]


def test_each_alert_fires_when_it_should_and_no_other_does() -> None:
    done = ran(required(PROMTOOL).path, "test", "rules", str(FOLDER / "alerts.test.yml"))

    assert done.returncode == 0, done.stdout + done.stderr


def assert_fires(folder: Path, series: list[dict[str, str]], step_seconds: int, alerts: list[str]) -> None:
    """Assert that exactly these alerts fire at some time in the first 30 minutes."""
    expected = {
        "expr": 'group by (alertname) (count_over_time(ALERTS{alertstate="firing"}[30m]))',
        "eval_time": "30m",
        "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in alerts],
    }
    case = {"interval": f"{step_seconds}s", "input_series": series, "promql_expr_test": [expected]}
    document = {"rule_files": [str(FOLDER / "alerts.yml")], "evaluation_interval": case["interval"], "tests": [case]}
    (folder / "case.yml").write_text(yaml.safe_dump(document), encoding="utf-8")
    done = ran(required(PROMTOOL).path, "test", "rules", folder / "case.yml")

    assert done.returncode == 0, done.stdout + done.stderr


def test_muted_or_planned_condition_fires_no_alert(tmp_path: Path) -> None:
    (case,) = [case for case in cases() if case["name"].startswith("each condition")]
    quiet = [
        {**one, "series": one["series"].replace('is_quiet="false"', 'is_quiet="true"')} for one in case["input_series"]
    ]

    assert_fires(tmp_path, quiet, 60, [])


def series_around_pause(pause_seconds: int) -> list[dict[str, str]]:
    """A healthy fleet whose daemons all stop after ten minutes, each just before its next periodic work.

    The pause spoils as many scrapes as it can. The nodes and the reconciler start a minute after the API.
    """
    stop = 600
    back = stop + pause_seconds + SCRAPE_SECONDS
    working = back + 60
    times = range(0, 1801, SCRAPE_SECONDS)

    def scraped(value_at: Callable[[int], object]) -> str:
        return " ".join("stale" if stop <= at < back else str(value_at(at)) for at in times)

    def age(period: int) -> str:
        return scraped(lambda at: at - stop + period if stop <= at < working else at % period)

    def condition(kind: str, has_alert: str) -> str:
        return f'fleet_condition{{kind="{kind}", severity="critical", has_alert="{has_alert}", is_quiet="false"}}'

    (healthy,) = [case for case in cases() if case["name"] == "a healthy fleet is silent"]
    constants = {one["series"]: re.fullmatch(r"(\d+)x120", one["values"]) for one in healthy["input_series"]}
    values = {name: scraped(lambda _, found=found: found[1]) for name, found in constants.items() if found}
    for name in values:
        if name.startswith("up{"):
            values[name] = " ".join("0" if stop <= at < back else "1" for at in times)
        elif name.startswith("fleet_http_"):  # each process counts from zero
            values[name] = scraped(lambda at: 2 if at < stop else 0)
    until_working = scraped(lambda at: 1 if back <= at < working else "stale")
    values |= {
        'node_sample_age_seconds{node="n1"}': age(60),
        "scheduler_capacity_last_success_age_seconds": age(300),
        condition("reconciler_silent", "false"): until_working,
        condition("node_missing", "true"): until_working,
    }
    return [{"series": name, "values": own} for name, own in values.items()]


def test_pause_of_an_upgrade_fires_no_alert(tmp_path: Path) -> None:
    assert_fires(tmp_path, series_around_pause(90), SCRAPE_SECONDS, [])


def test_longer_pause_is_an_outage(tmp_path: Path) -> None:
    assert_fires(tmp_path, series_around_pause(120), SCRAPE_SECONDS, ["FleetApiDown"])


@pytest.mark.soak
def test_altered_rule_fails_its_tests(tmp_path: Path) -> None:
    text = (FOLDER / "alerts.yml").read_text(encoding="utf-8")
    assert text.count("> 900\n") == 2
    (tmp_path / "alerts.yml").write_text(text.replace("> 900\n", "> 90\n"), encoding="utf-8")
    (tmp_path / "alerts.test.yml").write_bytes((FOLDER / "alerts.test.yml").read_bytes())
    done = ran(required(PROMTOOL).path, "test", "rules", str(tmp_path / "alerts.test.yml"))

    assert done.returncode != 0
    assert "FleetReconcilerStale" in done.stdout + done.stderr


def test_prometheus_parses_every_dashboard_expression(tmp_path: Path) -> None:
    promtool = required(PROMTOOL)
    known = {"$dimension": "cpus", "$node": ".*"}
    records = []
    for place, (_, expression) in enumerate(expressions()):
        for name, value in known.items():
            expression = expression.replace(name, value)  # noqa: PLW2901  # one text, step by step
        records.append({"record": f"panel:{place}", "expr": expression})
    path = tmp_path / "panels.yml"
    path.write_text(yaml.safe_dump({"groups": [{"name": "panels", "rules": records}]}), encoding="utf-8")
    done = ran(promtool.path, "check", "rules", str(path))

    assert done.returncode == 0, done.stdout + done.stderr


def ran(*command: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=120, check=False)
