"""Login hints and guest consoles: each byte is printed once, and no escape sequence reaches a terminal."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from fleet.cli import app
from fleet.cli.console import console_log
from fleet.cli.printing.output import strip_escapes
from fleet.client import ApiError, Client, waiting
from tests.support.api.instance_json import shown_instance

UUID = "6c95a2f8-7189-433c-81b3-7618fc9f3377"
KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g me@host"
CREATE = ("create", "web", "--cpus", "1", "--memory", "1G", "--disk", "1G")
PART = 10
COLOURED = "\x1b[H\x1b[2J[\x1b[0;32m  OK  \x1b[0m] Started\tsshd\r\n\x1b]0;a title\x07login: \x07\x1b(B\x1bc\x9b"
Run = Callable[..., tuple[int, str, str]]


class Log:
    """A console's log behind the API. Each time its end is read, the next of `events` happens."""

    def __init__(self, text: str, *events: str | ApiError | KeyboardInterrupt) -> None:
        self.text = text
        self._events = list(events)

    def get(self, path: str, offset: int = 0, **_query: Any) -> Any:
        if not path.endswith("/console"):
            return {"uuid": UUID, "name": "web", "namespace": "system", "state": "running"}
        if offset == len(self.text) and self._events:
            event = self._events.pop(0)
            if not isinstance(event, str):
                raise event
            self.text += event
            return {"content": "", "next_offset": offset}
        content = self.text[offset : offset + PART]
        return {"content": content, "next_offset": offset + len(content)}


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    monkeypatch.setenv("FLEET_KEY", "unused")
    monkeypatch.setattr(console_log, "FOLLOW_SECONDS", 0)

    def call(log: Log, *words: str) -> tuple[int, str, str]:
        monkeypatch.setattr(Client, "get", log.get)
        code = app.run(["instance", "console", "web", *words])
        read = capsys.readouterr()
        return code, read.out, read.err

    return call


def test_log_is_printed_raw_without_terminal(run: Run) -> None:
    assert run(Log(COLOURED)) == (0, COLOURED, "")


def test_json_output_is_one_document(run: Run) -> None:
    code, out, _ = run(Log(COLOURED), "--json")

    assert code == 0
    assert json.loads(out) == {"content": COLOURED, "next_offset": len(COLOURED)}


def test_follow_prints_new_output_once_until_interrupted(run: Run) -> None:
    away = ApiError({"code": "worker_unavailable", "detail": "the worker of n1 does not answer"})
    log = Log("booting", " the", away, away, " kernel\n", "login: ", KeyboardInterrupt())

    code, out, err = run(log, "--follow")

    assert (code, out) == (130, "booting the kernel\nlogin: ")
    assert err.count("the worker of n1 does not answer") == 1


def test_following_ends_with_instance(run: Run) -> None:
    gone = ApiError({"code": "conflict", "detail": "the instance is in state deleted and has no console"})

    code, out, err = run(Log("bye", gone), "--follow")

    assert (code, out) == (1, "bye")
    assert "deleted" in err


@pytest.mark.parametrize("size", range(1, len(COLOURED) + 1))
def test_escape_sequences_are_filtered_across_chunks(size: int) -> None:
    parts = [COLOURED[at : at + size] for at in range(0, len(COLOURED), size)]

    assert "".join(strip_escapes(parts)) == "[  OK  ] Started\tsshd\nlogin: \\u0007\\u009b"


@pytest.mark.parametrize(
    ("words", "ports", "login"),
    [
        ([*CREATE, "--ssh-key", KEY], {"22": "127.0.0.1:40001"}, "ssh -p 40001 root@127.0.0.1"),
        ([*CREATE, "--ssh-key", KEY], {"22": "[::1]:40001"}, "ssh -p 40001 root@::1"),
        ([*CREATE, "--ssh-key", KEY], {}, "ssh root@10.0.0.5"),
        (["start", "web"], {"22": "$(id):22"}, "ssh root@10.0.0.5"),
        (["start", "web"], {"22": "127.0.0.1:22 -oProxyCommand=id"}, "ssh root@10.0.0.5"),
        (["start", "web"], {"22": "[::1%`id`]:22"}, "ssh root@10.0.0.5"),
        ([*CREATE], {"22": "127.0.0.1:40001"}, ""),
        (["start", "web"], {"22": "127.0.0.1:40002"}, "ssh -p 40002 root@127.0.0.1"),
    ],
)
def test_wait_prints_login_hint_for_guest_with_key(
    words: list[str],
    ports: dict[str, str],
    login: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    guest = {
        "uuid": UUID,
        "name": "web",
        "namespace": "system",
        "operation_id": UUID,
        "node": "n1",
        "state": "running",
        "addresses": ["2001:db8::1%$(id)", "10.0.0.5"],
        "ports": ports,
        "ssh_keys": ["key"] if login else [],
    }
    monkeypatch.setenv("FLEET_KEY", "unused")
    monkeypatch.setattr(Client, "request", lambda *_, **__: guest)
    monkeypatch.setattr(
        Client, "get", lambda _, path: {"state": "done"} if "/operations/" in path else shown_instance(**guest)
    )

    assert app.run(["instance", *words, "--wait"]) == 0

    out = capsys.readouterr().out
    assert out.splitlines()[-1].partition("Log in: ")[2] == login
    assert ("is booting" in out) == ("--ssh-key" in words)  # the start finds it running


@pytest.mark.parametrize(("address", "needs_jump"), [("192.168.122.140", True), ("192.168.12.14", False)])
def test_login_behind_nat_names_the_jump_host(
    address: str, needs_jump: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    guest = {
        "uuid": UUID,
        "name": "web",
        "namespace": "system",
        "operation_id": UUID,
        "node": "n1",
        "state": "running",
        "addresses": [address],
        "ssh_keys": ["key"],
    }
    monkeypatch.setenv("FLEET_KEY", "unused")
    monkeypatch.setattr(Client, "request", lambda *_, **__: guest)
    monkeypatch.setattr(
        Client, "get", lambda _, path: {"state": "done"} if "/operations/" in path else shown_instance(**guest)
    )

    assert app.run(["instance", "start", UUID, "--wait"]) == 0

    assert ("-J USER@NODE" in capsys.readouterr().out) == needs_jump


def test_progress_text_is_not_parsed_as_markup(monkeypatch):
    running = {"requested_kind": "stop", "state": "running", "node": "n1", "progress": "copying [/var/lib]"}
    responses = iter(
        [{"uuid": UUID, "operation_id": UUID}, running, {"state": "done"}, shown_instance(state="stopped")]
    )
    monkeypatch.setenv("FLEET_KEY", "unused")
    monkeypatch.setattr(Client, "request", lambda *_, **__: next(responses))
    monkeypatch.setattr(waiting, "OPERATION_POLL_SECONDS", 0)

    assert app.run(["instance", "stop", UUID, "--wait"]) == 0
