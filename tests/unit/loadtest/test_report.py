"""The load driver's counts, checks and report."""

import csv
import json
from dataclasses import replace
from typing import Any

import pytest

from fleet.cli.printing.output import console
from fleet.client import Response
from fleet.loadtest import plots, report
from fleet.loadtest.live import LiveRun
from fleet.loadtest.options import ReplayOptions
from fleet.loadtest.replay import plan, publishing
from fleet.loadtest.verify import lost_instances, oversold_gpus, oversold_nodes
from fleet.model.capacity.resources import Amounts
from fleet.simulation.scenario import Arrival, InstanceShape, NodeSpec
from tests.support.api.load_stub import StubClient

NODE = NodeSpec("n1", 32, 65536, 4000)
GPU_NODE = NodeSpec("n2", 32, 65536, 4000, 2, "T4")
TASK = Arrival(0, 0, InstanceShape("", 4, 8192, 10), name="t")
PLACED = Response(201, {"uuid": "u1", "node": "n1", "gpu_uuids": ["GPU-0"]}, 0.01, repeats=1)
REFUSAL = {"code": "out_of_capacity", "stage": "memory", "detail": "0 of 2 fit", "counts": {"memory": {"full": 2}}}
INSTANCES = "/instances?namespace=replay"
OPERATION = {"uuid": "o1", "kind": "create", "state": "running", "error": None, "step": "boot"}


def replayed(answers, tasks=(TASK,), nodes=(NODE,), bodies=None):
    """Run tasks against a service that gives `answers` in turn. Return the driver and the report."""
    replies, running = iter(answers), {INSTANCES: [PLACED.body | {"state": "running"}]}
    client = StubClient(lambda *_, key: next(replies), running | (bodies or {}))
    nodes, events, summary = plan(list(nodes), list(tasks), ReplayOptions())
    driver = LiveRun(client, {"namespace": "replay"}, nodes)
    driver.run(events, lambda: None, clients=1, window=1)
    summary["gpus"]["went_on_to_next_kind"] = 0
    result = driver.report(0, lambda _: None)
    result.document |= summary | {"samples": {}}
    return driver, result


def test_usage_follows_arrivals_and_departures():
    answers = [PLACED, PLACED, Response(409, {}, 0), Response(202, {}, 0)]

    driver, result = replayed(answers, [TASK, replace(TASK, index=1, lifetime_us=1)])
    document = result.document

    assert driver.tally.used == {"n1": Amounts(4, 8192, 10, 1)}
    assert (document["placed"], document["departed"], document["repeats"]) == (2, 1, 3)


def test_samples_show_placed_instances_and_gpus():
    driver, sent = replayed([PLACED])[0], {}
    client = StubClient(lambda method, path, body, key: Response(200, sent.setdefault(path, body), 0))

    with publishing(client, [NODE, GPU_NODE], driver.tally, lambda: None):
        plain, with_gpus = sent["/nodes/n1/metrics"], sent["/nodes/n2/metrics"]

    expected = {"memory_available": 57344, "disk_free_gb": 3990, "cpu_total_instance_vcpus": 4, "instances_active": 1}
    assert expected.items() <= plain["metrics"].items()
    assert "gpus" not in plain
    assert with_gpus["gpus"] == [{"uuid": "GPU-n2-0", "model": "T4"}, {"uuid": "GPU-n2-1", "model": "T4"}]


def test_refusals_are_counted_by_deciding_stage():
    bodies = [REFUSAL] * 3 + [REFUSAL | {"stage": "capacity_guard", "failing_stage": "cluster"}]

    _, result = replayed([Response(507, body, 0.01) for body in bodies], [TASK] * 4)
    document = result.document

    assert document["refused"] == 4
    assert document["refused_by_stage"] == [
        {"code": "out_of_capacity", "stage": "memory", "count": 3},
        {"code": "out_of_capacity", "stage": "cluster", "count": 1},
    ]
    assert document["nodes_dropped_by_reason"] == [{"stage": "memory", "reason": "full", "count": 8}]


def per_node(used, limit):
    others = {"ram_committed": 0, "ram_limit": None, "disk_committed": 0, "disk_limit": None}
    return {"n1": {"cpu_committed_row_present": True, "cpu_committed": used, "cpu_limit": limit, **others}}


@pytest.mark.parametrize(
    ("used", "limit", "placed", "count"), [(10, 10, 10, 0), (11, 10, 0, 1), (9, 10, 11, 1), (10**6, None, 10**6, 0)]
)
def test_overselling_is_detected_from_ledger_or_driver_sum(used, limit, placed, count):
    assert len(list(oversold_nodes(per_node(used, limit), {"n1": Amounts(placed)}))) == count


def a_node(*holders: str | None, used: int | None = None) -> dict[str, Any]:
    held = sum(holder is not None for holder in holders) if used is None else used
    cards = [{"uuid": f"GPU-{at}", "bound_to": holder} for at, holder in enumerate(holders)]
    return {"name": "n1", "gpu_count": len(holders), "gpu_count_used": held, "gpus": cards}


def holding(**cards: list[str]) -> dict[str, dict[str, Any]]:
    return {uuid: {"node": "n1", "state": "running", "gpu_uuids": held} for uuid, held in cards.items()}


@pytest.mark.parametrize(
    ("node", "known", "asked", "found"),
    [
        (a_node("a", None), holding(a=["GPU-0"]), {"a": 1}, []),
        (a_node("a"), holding(a=["GPU-0"], b=["GPU-0"]), {"a": 1, "b": 1}, ["GPU GPU-0 is bound twice"]),
        (a_node("a", used=2), holding(a=["GPU-0"]), {"a": 1}, ["n1 is oversold: 2 GPUs bound of 1"]),
        (
            a_node("a"),
            holding(a=["GPU-9"]),
            {"a": 1},
            ["GPU GPU-9 of instance a is reported by no node", "GPU GPU-0 is bound to instance a, which holds others"],
        ),
        (a_node("a"), {"b": {"node": "elsewhere", "state": "running", "gpu_uuids": ["GPU-0"]}}, {"b": 3}, []),
        (a_node(None), {"b": {"node": "n1", "state": "error", "gpu_uuids": []}}, {"b": 3}, []),
        (a_node("a"), holding(a=["GPU-0"]), {"a": 2}, ["instance a asked for 2 GPUs and holds 1"]),
        (a_node("stranger"), holding(a=[]), {"a": 0}, []),
    ],
)
def test_gpu_overselling_is_detected_from_nodes_and_instances(
    node: dict[str, Any], known: dict[str, dict[str, Any]], asked: dict[str, int], found: list[str]
) -> None:
    reported = oversold_gpus([node], known, asked)

    assert [sentence.startswith(begin) for sentence, begin in zip(reported, found, strict=True)] == [True] * len(found)


def test_card_on_two_nodes_is_reported() -> None:
    assert list(oversold_gpus([a_node(None), a_node(None)], {}, {})) == ["GPU GPU-0 is reported by 2 nodes"]


def test_missing_failed_and_undeleted_instances_are_lost():
    instances = {"kept": {"state": "running"}, "broken": {"state": "error"}, "ghost": {"state": "running"}}

    assert list(lost_instances(instances, ["kept", "broken", "absent"], ["ghost", "away"])) == [
        "instance broken was placed and is error",
        "instance absent was placed and is missing",
        "instance ghost was deleted and is running",
    ]


@pytest.mark.parametrize(
    ("bodies", "message"),
    [
        ({"/admin/resources": {"per_node": per_node(11, 10)}}, "n1 is oversold: 11 cpus"),
        ({INSTANCES: []}, "u1 was placed and is missing"),
        ({"/operations?state=running": [OPERATION]}, "o1 (create) is running: boot"),
        ({"/operations?state=failed": [OPERATION | {"state": "failed"}]}, "o1 (create) is failed"),
        ({"/admin/ledger/verify": {"differences": [{"row": 1}]}}, "ledger: {'row': 1}"),
    ],
)
def test_one_fault_fails_the_run_and_is_printed(bodies, message, capsys):
    _, result = replayed([PLACED], bodies=bodies)

    result.show(console())

    assert (result.good, result.document["good"]) == (False, False)
    assert message in capsys.readouterr().out


def written_curve(folder, driver, document):
    report.write_files(folder, document, driver.tally.points)
    return list(csv.DictReader((folder / "utilisation.csv").read_text().splitlines()))


def test_files_hold_the_curve_and_the_figures(tmp_path):
    driver, result = replayed([PLACED])
    document = result.document

    *_, row = written_curve(tmp_path, driver, document)
    plots.draw_replay(tmp_path / "utilisation.png", document, driver.tally.points)

    assert json.loads((tmp_path / "report.json").read_text()) == document
    assert (document["good"], document["placed"], document["oversold"], document["differences"]) == (True, 1, 0, [])
    assert document["utilisation_percent_peak"] == {"cpus": 90.0, "memory_mb": 10.0, "disk_gb": 0.0}
    assert (row["used_cpus"], row["total_cpus"], row["total_disk_gb"], row["used_gpus"]) == ("90", "100", "", "")
    assert (tmp_path / "utilisation.png").read_bytes().startswith(b"\x89PNG")


def test_gpus_are_in_curve_and_table(tmp_path, capsys):
    task = replace(TASK, shape=replace(TASK.shape, gpus=1), shares_gpu=True)
    driver, result = replayed([PLACED, PLACED], [task], [replace(NODE, gpus=4)])
    document = result.document

    report.show_replay(console(), document)

    text = capsys.readouterr().out
    assert [row["used_gpus"] for row in written_curve(tmp_path, driver, document)] == ["0", "1", "1"]
    assert all(part in text for part in ("1 tasks request 1 of 4", "1 tasks, with --shares none", "GPUs 25.0 %"))


def test_user_text_is_escaped_on_terminal_and_absent_from_csv(tmp_path, capsys):
    name = "=[/b]\x1b[2K"
    answers = [Response(507, REFUSAL | {"stage": name, "detail": name}, 0), Response(400, {}, 0)]
    driver, result = replayed(answers, [replace(TASK, name=name)] * 2)
    document = result.document

    report.show_replay(console(), document)
    result.show(console())

    assert not result.good
    assert capsys.readouterr().out.count(r"=[/b]\u001b[2K") == 3
    assert all(float(cell or 0) >= 0 for row in written_curve(tmp_path, driver, document) for cell in row.values())
