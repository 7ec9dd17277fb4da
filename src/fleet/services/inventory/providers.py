"""Calls the provider that `SPAWN_COMMAND` names: a program, or a Python entry point."""

import json
import os
import shlex
import signal
import subprocess
from collections.abc import Mapping
from importlib.metadata import entry_points
from tempfile import TemporaryFile
from typing import IO, Any, Final

from fleet import oom_score
from fleet.model.input_errors import shown
from fleet.model.request import is_name

GROUP: Final = "fleet.providers"
ENTRY_POINT: Final = "entry-point:"
SECONDS_MAX: Final = 900
OUTPUT_BYTES_MAX: Final = 1000


class ProviderFailed(Exception):
    pass


def create_node(command: str, need: Mapping[str, Any]) -> str:
    """Return the name of a new node. An entry point may raise any exception."""
    if not command.strip():
        raise ProviderFailed("SPAWN_COMMAND is not set in the configuration file of the reconciler")
    if command.startswith(ENTRY_POINT):
        wanted = command.removeprefix(ENTRY_POINT)
        installed = entry_points(group=GROUP)
        if wanted not in installed.names:
            raise ProviderFailed(f"no entry point {wanted!r} is installed in the group {GROUP}")
        name = installed[wanted].load()(need)
    else:
        name = _run(shlex.split(command), json.dumps(need) + "\n").rpartition("\n")[2]
    if not isinstance(name, str) or not is_name(name):
        raise ProviderFailed(f"the provider answered {shown(name)}, which is not a node name")
    return name


def _run(arguments: list[str], text: str) -> str:
    # With pipes, a background process of the provider would delay its end, and a crash here would break its output.
    with (
        TemporaryFile() as out,
        TemporaryFile() as err,
        subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=out, stderr=err, start_new_session=True) as process,
    ):
        oom_score.unprotect(process.pid)
        try:
            process.communicate(text.encode(), SECONDS_MAX)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            raise ProviderFailed(f"the provider was killed after {SECONDS_MAX} s") from None
        if process.returncode:
            raise ProviderFailed(f"the provider exited with status {process.returncode}: {_tail(err) or 'no message'}")
        return _tail(out)


def _tail(file: IO[bytes]) -> str:
    file.seek(max(0, file.seek(0, os.SEEK_END) - OUTPUT_BYTES_MAX))
    return file.read(OUTPUT_BYTES_MAX).decode(errors="replace").strip()
