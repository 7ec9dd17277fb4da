"""What the commands say while they wait, without a terminal."""

from collections.abc import Callable
from typing import Any

import pytest

from fleet.cli.app import run
from fleet.client import Client

Fleet = Callable[..., str]
CREATE = "instance create web --cpus 1 --memory 64M --wait"
GUEST = {"uuid": "u", "name": "web", "state": "running", "node": "n1", "operation_id": "op"}
PENDING = {
    "kind": "create",
    "requested_kind": "create",
    "state": "pending",
    "node": "n1",
    "progress": "",
    "error": None,
}
DONE = {"state": "done"}


@pytest.fixture
def fleet(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Fleet:
    """Run a command against a list of answers, and return all its output."""
    monkeypatch.setattr("fleet.cli.operations.progress.STALL_SECONDS", 0)
    monkeypatch.setenv("FLEET_KEY", "unused")
    for name in ("POLL_SECONDS", "OPERATION_POLL_SECONDS"):
        monkeypatch.setattr(f"fleet.client.waiting.{name}", 0)

    def command(line: str, *answers: Any) -> str:
        left = list(answers)
        monkeypatch.setattr(Client, "request", lambda *_, **__: left.pop(0))
        run(line.split())
        assert not left
        return "".join(capsys.readouterr())

    return command


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({}, "web on n1: waiting for its node; the node may be busy or down: fleet operation show op"),
        ({"node": None}, "web: waiting for its node"),
        ({"error": "libvirt is down"}, "waiting for a retry after: libvirt is down"),
        ({"state": "running", "progress": "downloading"}, "web on n1: downloading"),
    ],
)
def test_stalled_operation_is_reported_once(fleet: Fleet, fields: dict[str, Any], text: str) -> None:
    assert fleet(CREATE, GUEST, *4 * [PENDING | fields], DONE, GUEST).count(text) == 1


def test_json_and_short_waits_get_no_note(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    answers = (GUEST, PENDING, PENDING, DONE, GUEST)
    assert "note:" not in fleet(f"{CREATE} --json", *answers)
    monkeypatch.setattr("fleet.cli.operations.progress.STALL_SECONDS", 3600)
    assert "note:" not in fleet(CREATE, *answers)


def test_wait_for_capacity_gives_the_reason(fleet: Fleet) -> None:
    waiting = GUEST | {"state": "pending", "node": None, "waiting": {"reason": "no memory"}}

    assert "capacity: no memory" in fleet(CREATE, *3 * [waiting], waiting | {"state": "error", "error": "late"})


def test_evacuation_reports_a_stall_and_a_lost_instance(fleet: Fleet) -> None:
    move = {"name": "web", "from": "n1", "to": None, "state": "done", "why": "", "action": "lost"}
    task: dict[str, Any] = {"id": "t", "kind": "evacuate", "node": "n1", "state": "running", "moves": [move]}
    task |= {"reason": "", "expected_seconds": 0, "progress": {"done": 1, "total": 2, "moving": 1, "waiting": 0}}

    output = fleet("node evacuate n1 --fenced --wait", task, task, task | DONE)

    assert "web (n1) stays lost" in output
    assert "note: evacuate n1: running, 1 of 2" in output


@pytest.mark.parametrize(("operation", "text"), [(DONE, "web is resized"), (PENDING, "web is being resized")])
def test_resize_without_wait_says_whether_it_is_done(fleet: Fleet, operation: Any, text: str) -> None:
    answer = {"cpus": 1, "memory_mb": 64, "disk_gb": 1, "migrates": False, "pending_resize": None, "applies": "live"}

    assert text in fleet("--as shop instance resize web --memory 64M", GUEST | answer, operation)


def test_fence_waits_for_the_result(fleet: Fleet) -> None:
    fencing = {"id": "f", "state": "requested"}

    assert "n1 is off" in fleet("node fence n1", fencing, fencing | {"state": "running"}, fencing | DONE)


def test_interrupted_fencing_is_repeated_once(fleet: Fleet) -> None:
    requested = {"id": "f", "state": "requested", "node_was_missing": False}
    interrupted = requested | {"state": "interrupted", "reason": "the reconciler stopped"}

    assert "n1 is off" in fleet("node fence n1", requested, interrupted, requested, requested | DONE)
    assert "fencing of n1 interrupted" in fleet("node fence n1", requested, interrupted, requested, interrupted)


def test_interrupted_fencing_is_not_repeated_on_a_node_that_has_returned(fleet: Fleet) -> None:
    requested = {"id": "f", "state": "requested", "node_was_missing": True}
    interrupted = requested | {"state": "interrupted", "reason": "the reconciler stopped"}

    assert "repeating" not in fleet("node fence n1", requested, interrupted, {"state": "active"})
    assert "n1 is off" in fleet(
        "node fence n1", requested, interrupted, {"state": "missing"}, requested, requested | DONE
    )


@pytest.mark.parametrize("instances", [[], [GUEST]])
def test_fence_speaks_of_an_evacuation_only_for_instances(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, instances: list[Any]
) -> None:
    monkeypatch.setattr("fleet.cli.printing.output.terminal_width", lambda _stream: 120)
    fencing = {"id": "f", "state": "requested"}

    output = fleet("node fence n1", fencing, fencing | DONE, {"items": instances, "next_cursor": None})

    assert ("evacuate" in output) is bool(instances)


def test_failed_resize_that_moves_its_guest_is_called_a_resize(fleet: Fleet) -> None:
    failed = {"kind": "migrate", "requested_kind": "resize", "state": "failed", "error": "no route"}

    assert "resize of instance web failed: no route" in fleet(CREATE, GUEST, failed)
