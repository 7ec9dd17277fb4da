"""Sends a message, or checks URLs, in a child process that runs `apprise_child.py`.

Only a process can be ended while a server trickles its answer. It also keeps Apprise's imports out of the daemon, and
Apprise's log lines and tracebacks, which quote URLs, out of the log.
"""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from fleet import oom_score
from fleet.config.notify_file import NotifyFile
from fleet.model.conditions.notification import Message, NotifyTarget
from fleet.model.conditions.notify_lines import LineProblem

SECONDS_MAX: Final = 45
CHILD: Final = "fleet.services.notifications.apprise_child"

Send = Callable[[NotifyTarget, Message], str | None]


class ChildFailed(Exception):
    """Its text has no secret."""


def send(target: NotifyTarget, message: Message, seconds: float = SECONDS_MAX) -> str | None:
    """Return why the target has not accepted the message, in words that hold no part of its URL."""
    try:
        (error,) = _ask_child({"urls": [target.url], "message": message._asdict()}, seconds)
    except ChildFailed as failure:
        return str(failure)
    return error


def all_problems(file: NotifyFile) -> list[LineProblem]:
    """Add the URLs that Apprise refuses to the problems of the file. It connects to no target. Raises ChildFailed."""
    if not file.targets:
        return list(file.problems)
    reasons = _ask_child({"urls": [target.url for target in file.targets], "message": None}, SECONDS_MAX)
    refused = [LineProblem(target.line, reason) for target, reason in zip(file.targets, reasons, strict=True) if reason]
    return sorted([*file.problems, *refused])


def _ask_child(request: Mapping[str, Any], seconds: float) -> Sequence[str | None]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("FLEET_", "NOTIFY_"))}
    try:
        child = subprocess.Popen(
            [sys.executable, "-P", "-m", CHILD],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=environment,
        )
    except OSError as error:
        raise ChildFailed(f"the process that sends could not start: {error.strerror}") from None
    with child:
        oom_score.unprotect(child.pid)
        assert child.stdin is not None
        assert child.stdout is not None
        with suppress(BrokenPipeError):
            # The pipe stays open: the child ends when it closes, so that it cannot outlive the daemon.
            child.stdin.write(json.dumps(request).encode() + b"\n")
        try:
            exit_code = child.wait(seconds)
        except subprocess.TimeoutExpired:
            child.kill()
            raise ChildFailed(f"no complete answer within {seconds:g} s") from None
        if exit_code != 0:
            raise ChildFailed(f"the process that sends has ended with code {exit_code}")
        answers: list[str | None] = json.loads(child.stdout.read())
        return answers
