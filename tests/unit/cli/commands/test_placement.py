"""`fleet explain` output: one row per node, with every stage that would drop it."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from typer import Exit

from fleet.cli.commands.placement import ExplainOptions, InstanceOptions, explain, print_explanation
from fleet.cli.printing.output import Output, OutputFormat
from fleet.placement.explain.counterfactuals import remedies
from fleet.placement.pipeline import decide
from tests.documents import a_node
from tests.unit.placement.decisions import request_of, view_of

STORAGE = {"resource": "metal_server", "operator": "has", "tags": {"type": "storage"}}


def explained(*nodes: dict[str, Any], config: Any = None, **request: Any) -> dict[str, Any]:
    asked, view = request_of(**request), view_of(*nodes, config=config)
    decision = decide(asked, view, 0, explain=True)
    found = remedies(asked, view, 0, decision)
    return {**decision.as_dict(), "remedies": [one.as_dict() for one in found]}


@pytest.fixture
def shown(capsys: pytest.CaptureFixture[str]) -> Any:
    def show(decision: dict[str, Any]) -> list[str]:
        print_explanation(Output(OutputFormat.HUMAN), decision)
        return capsys.readouterr().out.splitlines()

    return show


def test_node_has_one_row_with_its_first_failing_stage_and_others(shown: Any) -> None:
    node = a_node(scheduling="cordoned", region="us", used_cpus=42)
    request = {"region": "eu", "gpus": 1, "placement_rules": [STORAGE]}

    lines = shown(explained(node, **request))
    rows = [line for line in lines if line.startswith("n1 ")]

    assert len(rows) == 1
    assert rows[0].split()[:3] == ["n1", "scheduling_state", "cordoned"]
    assert rows[0].rstrip().endswith("region sufficient_idle_cpu gpu placement_rules")


def test_preferred_rules_are_not_listed_as_drop_reasons(shown: Any) -> None:
    decision = explained(a_node(), config={"AFFINITY_MATCHING": "preferred"}, placement_rules=[STORAGE])

    assert decision["outcome"] == "ranked"
    assert [stage["name"] for stage in decision["stages"] if stage.get("overridden")] == ["placement_rules"]
    assert "Not on:" not in shown(decision)


def test_remedies_follow_summary_smallest_first(shown: Any) -> None:
    lines = shown(explained(a_node(used_cpus=41), cpus=2))

    assert lines[1:5] == [
        "What would help:",
        "  Ask for 1 vCPU instead of 2: then n1 fits.",
        "  Wait until n1 has 1 vCPU more: then n1 fits.",
        "  Register a node with room for at least 2 vCPUs, 1024 MiB of memory, 10 GiB of disk. (needs the admin)",
    ]


def test_answer_without_remedies_still_reports_nearest_node(shown: Any) -> None:
    decision = explained(a_node(used_cpus=41), cpus=2)
    del decision["remedies"]

    assert "What would help: nearest is n1: it lacks 1 vCPU" in shown(decision)


def test_stored_hint_is_not_shown_if_no_remedy_has_passed(shown: Any) -> None:
    decision = explained(a_node(scheduling="cordoned")) | {"remedies": []}

    assert decision["remedy"] not in "".join(shown(decision))


def test_guest_that_fits_but_cannot_move_exits_with_1(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fleet.cli.commands.placement.resolve_instance", lambda _cli, name: name)
    decision = explained(a_node()) | {"obstacle": "the instance is pinned"}
    cli = SimpleNamespace(output=Output(OutputFormat.HUMAN), api=SimpleNamespace(request=lambda *_: decision))

    explain(cli, ExplainOptions(), instance="web", reason="migrate")
    with pytest.raises(Exit) as ended:
        explain(cli, ExplainOptions(), instance="web", reason="migrate", exit_code=True)

    assert ended.value.exit_code == 1


def test_long_rule_is_abbreviated_with_omission_note(shown: Any) -> None:
    other = {"resource": "virtual_machine", "operator": "has", "tags": {"role": "db"}, "within": "rack"}
    rules = [{"any_of": [STORAGE, {"all_of": [STORAGE, other]}, STORAGE, STORAGE]}]

    (row,) = [line for line in shown(explained(a_node(labels={}), placement_rules=rules)) if line.startswith("n1 ")]

    storage = "metal_server has type=storage"
    assert f"rule=any of ({storage}, all of ({storage}, virtual_machine has role=db within rack), 2 more)" in " ".join(
        row.split()
    )


def test_simple_output_has_refusal_code_and_stage(capsys: pytest.CaptureFixture[str]) -> None:
    output = Output(OutputFormat.SIMPLE)

    print_explanation(output, explained(a_node(region="eu"), region="us"))
    refused = capsys.readouterr().out.splitlines()
    print_explanation(output, explained(a_node()))
    ranked = capsys.readouterr().out.splitlines()

    assert refused[:4] == ["outcome,refused", "code,out_of_capacity", "stage,region", "transient,False"]
    assert refused[4].startswith("summary,0 of 1 nodes fit: 1 region")
    assert ranked[0] == "node,weight"


def test_options_that_are_off_override_the_file_and_are_not_sent(tmp_path) -> None:
    file = tmp_path / "db.yaml"
    file.write_text("resources: {cpus: 1, dedicated: true, huge_pages: 2M}")

    assert InstanceOptions(file=file).body() == {"cpus": 1, "dedicated": True, "huge_pages_mb": 2}
    assert InstanceOptions(file=file, dedicated=False, huge_pages=0).body() == {"cpus": 1}
