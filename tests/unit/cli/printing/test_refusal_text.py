"""CLI error messages use the name that the user typed, and flags instead of body fields."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from fleet.cli.app import run
from fleet.cli.parsing.durations import seconds_of
from fleet.cli.printing.refusal_text import describe_refusal
from fleet.model.base.timestamps import format_duration
from tests.support.api.scripted_api import scripted_api

UUID = "0039308a-82a5-4a0b-95d0-01574907c7eb"


def message_of(document: dict[str, Any], path: str, body: Any) -> str:
    return str(describe_refusal(document, path, body))


def hints(document: dict[str, Any], path: str, body: Any) -> list[str]:
    return list(describe_refusal(document, path, body).hints)


def absent(what: str) -> dict[str, Any]:
    return {"code": "not_found", "detail": f"no such {what}", "missing": what.replace(" ", "_")}


def invalid(field: str, message: str) -> dict[str, Any]:
    errors = [{"field": field, "message": message}]
    return {"code": "invalid_request", "detail": f"{field}: {message}", "errors": errors}


@pytest.mark.parametrize(
    ("what", "path", "body", "name", "listing"),
    [
        ("namespace", "/auth/namespaces/nope", None, "nope", "fleet namespace list"),
        ("namespace", "/auth/namespaces/nope/keys?limit=500", None, "nope", "fleet namespace list"),
        ("namespace", "/instances", {"namespace": "nope"}, "nope", "fleet namespace list"),
        ("key", "/auth/namespaces/ci/keys/old/rotate", {}, "old of ci", "fleet key list ci"),
        ("key", "/auth/namespaces/ci/keys/old", None, "old of ci", "fleet key list ci"),
        ("node", "/nodes/a%2Fb/cordon", None, "a/b", "fleet node list"),
        ("instance", f"/instances/{UUID}/why?expected=n", None, UUID, "fleet instance list"),
        ("decision", f"/decisions/{UUID}", None, UUID, "fleet decision list"),
        ("operation", f"/operations/{UUID}", None, UUID, "fleet operation list"),
    ],
)
def test_missing_object_is_named_as_typed(
    what: str, path: str, body: dict[str, Any] | None, name: str, listing: str
) -> None:
    assert message_of(absent(what), path, body) == f"no such {what}: {name}"
    assert hints(absent(what), path, body) == [f"List them: {listing}"]


def test_missing_claim_is_named_with_namespace() -> None:
    path = f"/auth/namespaces/ci/claims/{UUID}"

    assert message_of(absent("namespace or claim"), path, None) == f"no such namespace or claim: {UUID} of ci"
    assert hints(absent("namespace or claim"), path, None) == []


def test_not_found_without_claim_refers_to_namespace() -> None:
    path = "/auth/namespaces/nope/claims?limit=500"

    assert message_of(absent("namespace or claim"), path, None) == "no such namespace: nope"


def test_slash_in_name_is_reported() -> None:
    document = absent("path")

    assert message_of(document, "/auth/namespaces/a%2Fb", None) == "invalid name 'a/b': it has a slash"
    assert message_of(document, "/auth/namespaces/a", None) == "no such path"


def test_hint_does_not_depend_on_the_wording() -> None:
    document = {"code": "not_found", "detail": "it is gone", "missing": "operation"}

    assert hints(document, f"/operations/{UUID}/cancel", None) == ["List them: fleet operation list"]


def test_invalid_list_choice_names_flag() -> None:
    path = "/decisions?outcome=maybe&limit=500"

    assert message_of(invalid("outcome", "must be 'placed' or 'refused'"), path, None) == (
        "--outcome: must be 'placed' or 'refused'"
    )


@pytest.mark.parametrize(
    ("field", "message", "expected"),
    [
        ("grace_seconds", "34560000 is above 2592000, the maximum", "--grace: 400d is above 30d, the maximum"),
        ("expires_in_seconds", "0 is below 1, the minimum", "--expires-in: 0s is below 1s, the minimum"),
        ("limit_cpus", "-1 is below 0, the minimum", "--cpus: -1 is below 0, the minimum"),
        ("disk_gb", "-5 is below 0, the minimum", "disk (GiB): -5 is below 0, the minimum"),
        ("placement.node", "is missing", "placement.node: is missing"),
    ],
)
def test_refused_value_uses_flag_name_and_cli_units(field: str, message: str, expected: str) -> None:
    assert message_of(invalid(field, message), "/auth/namespaces/ci/claims", {}) == expected


@pytest.mark.parametrize(
    ("path", "held"),
    [("/auth/namespaces/ci", "--namespace ci"), ("/nodes/sim-05", "--node sim-05")],
)
def test_object_with_instances_hints_at_listing_them(path: str, held: str) -> None:
    document = {"code": "conflict", "detail": "it is in use", "instances": 2}

    assert hints(document, path, None) == [f"List them: fleet instance list {held}"]


def test_existing_key_hints_at_rotate() -> None:
    document = {"code": "conflict", "detail": "namespace ci already has a key named deploy"}

    assert hints(document, "/auth/namespaces/ci/keys", {"name": "deploy"}) == [
        "To replace its secret: fleet key rotate ci deploy"
    ]


@pytest.mark.parametrize("seconds", [1, 60, 90, 3600, 86_399, 129_600, 2_592_000])
def test_duration_round_trips(seconds: int) -> None:
    assert seconds_of(format_duration(seconds)) == seconds


@pytest.mark.parametrize(
    "line", [f"resize {UUID} --cpus 64", f"migrate {UUID}", f"fork {UUID}", "create web --cpus 64 --memory 1G"]
)
def test_remedies_that_a_busy_api_leaves_out_are_read_from_the_decision(
    line: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("FLEET_KEY", "key")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    with scripted_api() as api:
        api.answers.append((507, {"code": "out_of_capacity", "detail": "no room", "decision_id": UUID}, {}))
        api.answers.append((200, {"record": {"remedies": [{"text": "Ask for less"}]}}, {}))
        code = run(["--url", api.url, "instance", *line.split()])

    assert code == 1
    assert "Ask for less" in capsys.readouterr().err


def test_missing_disk_keeps_the_suggestion_of_the_api() -> None:
    detail = "instance db has no disk 'dta'; did you mean data?"
    assert message_of(absent("disk") | {"detail": detail}, f"/instances/{UUID}/disks/dta/move", {}) == detail


def test_a_conflict_of_two_fields_names_both_options() -> None:
    problem = invalid("dedicated", "cannot be combined with max_cpus")

    assert message_of(problem, "/instances", {}) == "--dedicated: cannot be combined with --max-cpus"


@pytest.mark.parametrize("prefix", ["", "second_"])
@pytest.mark.parametrize("setting", ["subnet", "gateway", "range"])
def test_both_subnets_of_a_network_have_the_same_options(prefix: str, setting: str) -> None:
    assert message_of(invalid(prefix + setting, "is wrong"), "/networks", {}) == f"--{setting}: is wrong"
