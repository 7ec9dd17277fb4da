"""One run of a module: what the play asks for, and what the run has changed."""

import fcntl
import hashlib
import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ansible import constants
from ansible.utils.display import Display

from fleet.client import Client, ClientError


class CannotApply(ClientError):
    """The module itself refuses what the play asks for."""


@dataclass(kw_only=True)
class ModuleRun:
    client: Client
    options: Mapping[str, Any]  # None: the play leaves it out
    is_check: bool
    result: dict[str, Any] = field(default_factory=dict)
    before: dict[str, Any] = field(default_factory=dict)
    after: dict[str, Any] = field(default_factory=dict)

    @property
    def namespace(self) -> str:
        return str(self.options["namespace"] or self.client.namespace)

    def given(self, *names: str) -> dict[str, Any]:
        return {name: self.options[name] for name in names if self.options[name] is not None}

    def require(self, *names: str, purpose: str) -> None:
        missing = [name for name in names if self.options[name] is None]
        if missing:
            raise CannotApply(f"{purpose} needs {', '.join(missing)}")

    def record(self, before: Mapping[str, Any], after: Mapping[str, Any]) -> None:
        """Note a change for `changed` and the diff. Values that are the same on both sides are no change."""
        for name in before.keys() | after.keys():
            if before.get(name) == after.get(name):
                continue
            if name in before:
                self.before.setdefault(name, before[name])
            if name in after:
                self.after[name] = after[name]

    def warn(self, *warnings: str) -> None:
        for warning in warnings:
            Display().warning(warning)

    @contextmanager
    def alone(self, *subject: str) -> Iterator[None]:
        """Let the forks of one playbook take turns on an object, so that one changes it and the others find it done.

        Another playbook is not held up; fleet refuses its duplicate.
        """
        name = hashlib.sha256(json.dumps([self.client.urls, *subject]).encode()).hexdigest()
        with Path(constants.DEFAULT_LOCAL_TMP, f"fleet-{name}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # the holder's waits have limits
            yield


def as_text(values: Mapping[Any, Any]) -> dict[str, str]:
    """Tags and labels are text, but YAML reads `7` as a number, `true` as a boolean and nothing as null."""
    return {_text(key): _text(value) for key, value in values.items()}


def _text(value: Any) -> str:
    if isinstance(value, str):
        return value
    return "" if value is None else json.dumps(value)


def merge_patch(current: Mapping[str, Any], wanted: Mapping[str, Any]) -> dict[str, Any]:
    """Return the changes that turn one mapping into the other. None removes a key."""
    removed = {key: None for key in current if key not in wanted}
    return removed | {key: value for key, value in wanted.items() if current.get(key) != value}


def as_amounts(option: str, values: Mapping[str, Any]) -> dict[str, int]:
    """Return whole numbers by name. A template may have turned them into text, and null leaves a name out."""
    texts = {name: str(value) for name, value in values.items() if value is not None}
    for name, text in texts.items():
        if not (text.isascii() and text.isdigit()):
            raise CannotApply(f"{option}: {name} must be a whole number, 0 or more, not {text}")
    return {name: int(text) for name, text in texts.items()}
