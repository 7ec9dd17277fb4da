"""`fleet decide`: its files, and its text, which matches that of a stored decision."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from fleet.cli import app
from fleet.cli.capacity.decide import decide_files
from tests.documents import a_document, a_node, a_request


@pytest.fixture
def decided(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Any:
    def run(node: dict[str, Any], request: dict[str, Any], *words: str) -> tuple[int, str, str]:
        files = []
        for name, content in (("snapshot", a_document(node)), ("request", request)):
            (tmp_path / name).write_text(json.dumps(content))
            files += [f"--{name}", str(tmp_path / name)]
        code = app.run(["decide", *files, "--seed", "7", *words])
        captured = capsys.readouterr()
        return code, captured.out, captured.err

    return run


def test_ranking_is_printed_like_stored_decision(decided: Any) -> None:
    code, out, err = decided(a_node(), a_request(), "--summary", "--strategy", "spread")

    assert (code, err) == (0, "")
    assert out.splitlines() == [
        json.loads(decided(a_node(), a_request(), "--strategy", "spread")[1])["summary"],
        "ranked",
        "request: cpus 1, memory_mb 1024, disk_gb 10, strategy spread",
        "strategy spread, seed 7, 1 node evaluated",
        "  ranked, best first: n1 (of 1)",
    ]


def test_refusal_shows_drop_stages_and_remedies(decided: Any) -> None:
    code, out, _ = decided(a_node(used_cpus=41), a_request(cpus=2, namespace="shop"), "--summary")

    assert code == 1
    assert "refused (out_of_capacity) for namespace shop\n" in out
    assert "  sufficient_idle_cpu dropped 1 for over_limit_cpus: n1\n" in out
    assert "  Ask for 1 vCPU instead of 2: then n1 fits.\n" in out


def test_file_errors_are_printed_one_per_line(decided: Any, tmp_path: Path) -> None:
    code, out, err = decided(a_node(state="busy"), a_request(cpus=True), "--summary")

    assert (code, out) == (1, "")
    for culprit in (f"{tmp_path}/snapshot: nodes[0].state: ", f"{tmp_path}/request: cpus: "):
        assert culprit in err


def test_text_and_json_flags_are_mutually_exclusive(decided: Any) -> None:
    code, out, err = decided(a_node(), a_request(), "--summary", "--json")

    assert (code, err) == (2, "")
    assert json.loads(out)["detail"] == "--summary and --json: keep one of them"


def test_default_output_is_json(decided: Any) -> None:
    plain, asked = decided(a_node(), a_request()), decided(a_node(), a_request(), "--json")

    assert plain == asked
    assert json.loads(plain[1])["outcome"] == "ranked"


@pytest.fixture
def files(tmp_path: Path) -> Any:
    def write(document: Any, request: Any) -> tuple[str, str]:
        for name, content in (("snapshot.json", document), ("request.json", request)):
            text = content if isinstance(content, str) else json.dumps(content)
            (tmp_path / name).write_text(text)
        return str(tmp_path / "snapshot.json"), str(tmp_path / "request.json")

    return write


def test_ranking_exits_0(files: Any) -> None:
    answer, code = decide_files(*files(a_document(a_node()), a_request()))

    assert (answer["outcome"], answer["ranked"], code) == ("ranked", ["n1"], 0)
    assert json.loads(json.dumps(answer)) == answer


def test_refusal_exits_1(files: Any) -> None:
    answer, code = decide_files(*files(a_document(a_node(used_cpus=42)), a_request()))

    assert (answer["outcome"], answer["code"], code) == ("refused", "out_of_capacity", 1)


def test_fork_decision_can_be_replayed(files: Any) -> None:
    source = {"uuid": "i1", "node": "n2", "cpus": 1, "memory_mb": 1024, "disk_gb": 10}
    fleet = a_document(a_node(name="n1"), a_node(name="n2", scheduling="cordoned"), instances=[source])

    answer, code = decide_files(*files(fleet, a_request(reason="fork", instance="i1")))

    assert (answer["outcome"], answer["ranked"], code) == ("ranked", ["n2"], 0)


def test_duplicate_destination_is_listed_once(files: Any) -> None:
    answer, _ = decide_files(*files(a_document(a_node()), a_request(destinations=["n9", "n1", "n9"])))

    assert answer["summary"] == "no node is called n9; 1 node is registered"


def test_problems_of_both_files_are_reported_together(files: Any) -> None:
    wrong = a_request(cpus=True, colour="red", strategy="tetris")
    answer, code = decide_files(*files(a_document(a_node(state="busy")), wrong))

    assert (answer["code"], code) == ("invalid_request", 1)
    assert {"nodes[0].state", "cpus", "colour", "strategy"} == {problem["field"] for problem in answer["errors"]}


@pytest.mark.parametrize("text", ["{", "", '{"a": ' * 100_000, "\x00"])
def test_invalid_json_is_invalid_request(files: Any, text: str) -> None:
    answer, code = decide_files(*files(a_document(a_node()), text))

    assert (answer["code"], code) == ("invalid_request", 1)
    assert "is not JSON" in answer["errors"][0]["message"]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('{"cpus": 1, "memory_mb": 1, "cpus": 2}', "'cpus' appears twice (line 1, column 29)"),
        ('{"cpus": 1, "memory_mb": 1, "name": "\\ud800"}', "lone surrogate"),
    ],
)
def test_valid_json_with_nonsensical_values_is_refused(files: Any, text: str, words: str) -> None:
    answer, code = decide_files(*files(a_document(a_node()), text))

    assert (answer["code"], code) == ("invalid_request", 1)
    assert words in answer["errors"][0]["message"]


def test_missing_file_is_named(files: Any) -> None:
    _, request = files(a_document(a_node()), a_request())

    answer, code = decide_files("/nowhere/at-all.json", request)

    assert (answer["code"], code) == ("invalid_request", 1)
    assert answer["errors"][0]["file"] == "/nowhere/at-all.json"


def test_argument_overrides_request_which_overrides_config(files: Any) -> None:
    document = a_document(a_node(), config={"PLACEMENT_STRATEGY": "by-config"})

    paths = files(document, a_request(strategy="by-request"))
    by_argument, _ = decide_files(paths[0], paths[1], strategy="by-argument")
    by_request, _ = decide_files(*files(document, a_request(strategy="by-request")))
    by_config, _ = decide_files(*files(document, a_request()))

    reported = [(answer["code"], answer["errors"][0]["message"]) for answer in (by_argument, by_request, by_config)]
    assert [code for code, _ in reported] == ["invalid_request", "invalid_request", "strategy_unavailable"]
    named = [message.partition("'")[2].partition("'")[0] for _, message in reported]
    assert named == ["by-argument", "by-request", "by-config"]


def test_seed_decides_shuffle(files: Any) -> None:
    view, request = files(a_document(*[a_node(name=f"n{i}") for i in range(8)]), a_request())

    first, again, other = (decide_files(view, request, seed)[0]["ranked"] for seed in (1, 1, 2))

    assert first == again != other
