"""Completes commands, options and the usual values for bash without typer, whose imports take longer than the answer.

typer completes everything else, so a command that `SOURCES` lacks is only slower. A test compares each entry with
typer's answer.
"""

import shlex
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from fleet.cli.completion import candidates, command_words
from fleet.cli.parsing.global_options import GLOBAL_OPTIONS

Source = Callable[[str], list[str]]  # takes the incomplete word

INSTANCES: Final[Source] = partial(candidates.names, "/instances")
NODES: Final[Source] = partial(candidates.names, "/nodes")
SNAPSHOTS: Final[Source] = partial(candidates.names, "/snapshots")
NETWORKS: Final[Source] = partial(candidates.names, "/networks")
IMAGES: Final[Source] = partial(candidates.names, "/images")
POOLS: Final[Source] = partial(candidates.names, "/storage-pools")


def _states(_incomplete: str) -> list[str]:
    return candidates.instance_states()


def _strategies(_incomplete: str) -> list[str]:
    return candidates.strategies()


FIRST: Final = "first argument"
EACH: Final = "each argument"
_NODE: Final = {"--node": NODES, "--host": NODES}
_REQUEST: Final = {**_NODE, "--cdrom": IMAGES, "--snapshot": SNAPSHOTS, "--pool": POOLS, "--strategy": _strategies}

SOURCES: Final[Mapping[str, Mapping[str, Source]]] = {
    "instance create": _REQUEST,
    "instance list": {**_NODE, "--state": _states, "--name": INSTANCES},
    "instance show": {FIRST: INSTANCES},
    "instance ssh": {FIRST: INSTANCES},
    "instance update": {**_NODE, FIRST: INSTANCES},
    "instance events": {FIRST: INSTANCES},
    "instance delete": {EACH: INSTANCES},
    "instance start": {EACH: INSTANCES},
    "instance stop": {EACH: INSTANCES},
    "instance reboot": {EACH: INSTANCES},
    "instance rescue": {FIRST: INSTANCES, "--image": IMAGES},
    "instance restore": {FIRST: INSTANCES, "--snapshot": SNAPSHOTS},
    "instance recreate": {"--snapshot": SNAPSHOTS},
    "instance import": {**_NODE, "--pool": POOLS},
    "instance console": {FIRST: INSTANCES},
    "instance screenshot": {FIRST: INSTANCES},
    "instance keys": {FIRST: INSTANCES},
    "instance screen": {FIRST: INSTANCES},
    "instance migrate": {FIRST: INSTANCES, "--to": NODES},
    "instance resize": {FIRST: INSTANCES},
    "instance fork": {FIRST: INSTANCES},
    "instance cdrom insert": {FIRST: INSTANCES},
    "instance cdrom eject": {FIRST: INSTANCES},
    "instance disk list": {FIRST: INSTANCES},
    "instance disk add": {FIRST: INSTANCES, "--pool": POOLS},
    "instance disk resize": {FIRST: INSTANCES},
    "instance disk move": {FIRST: INSTANCES, "--pool": POOLS},
    "instance disk update": {FIRST: INSTANCES},
    "instance disk remove": {FIRST: INSTANCES},
    "snapshot create": {FIRST: INSTANCES},
    "snapshot list": {"--instance": INSTANCES},
    "snapshot show": {FIRST: SNAPSHOTS},
    "snapshot verify": {FIRST: SNAPSHOTS, "--instance": INSTANCES},
    "snapshot delete": {FIRST: SNAPSHOTS},
    "snapshot export": {FIRST: SNAPSHOTS},
    "network show": {FIRST: NETWORKS},
    "network interfaces": {FIRST: NETWORKS},
    "network update": {FIRST: NETWORKS},
    "network delete": {FIRST: NETWORKS},
    "node show": {FIRST: NODES},
    "node update": {FIRST: NODES},
    "node remove": {FIRST: NODES},
    "node events": {FIRST: NODES},
    "node cordon": {FIRST: NODES},
    "node uncordon": {FIRST: NODES},
    "node drain": {FIRST: NODES, "--to": NODES},
    "node undrain": {FIRST: NODES},
    "node evacuate": {FIRST: NODES},
    "node fence": {FIRST: NODES},
    "node use": {FIRST: NODES},
    "node token": {FIRST: NODES},
    "operation list": {**_NODE, "--instance": INSTANCES},
    "task list": _NODE,
    "decision list": {"--instance": INSTANCES},
    "explain": {**_REQUEST, "--instance": INSTANCES, "--destination": NODES},
    "capacity": {**_NODE, "--pool": POOLS},
    "top": {"--node": NODES},
}
"""For each command, where the values of its arguments and options come from."""


def answer(environ: Mapping[str, str]) -> bool:
    """Print the candidates for the word at the cursor. Return False to leave the line to typer."""
    try:
        words = shlex.split(environ["COMP_WORDS"])
        cursor = int(environ["COMP_CWORD"])
        incomplete = words[cursor] if cursor < len(words) else ""
        typed = words[1:cursor]
        source = _source(typed, incomplete)
        values = source(incomplete) if source else command_words.following(typed, incomplete)
        if values is None:
            return False
        offered = [value for value in values if value.startswith(incomplete)]
        print("\n".join(offered), flush=True)
    except KeyboardInterrupt:
        from fleet.cli.outcome import INTERRUPTED

        sys.exit(INTERRUPTED)
    except Exception:  # noqa: BLE001  # typer can read an open quote, and `app` reports errors without a traceback
        return False
    return True


def _source(typed: Sequence[str], incomplete: str) -> Source | None:
    if incomplete.startswith(("-", "=")):
        return None
    if any(word.partition("=")[0] in GLOBAL_OPTIONS for word in typed):  # they may name another cluster
        return None
    for command, sources in SOURCES.items():
        path = command.split()
        if typed[: len(path)] == path:
            return _source_after(typed[len(path) :], sources)
    return None


def _source_after(given: Sequence[str], sources: Mapping[str, Source]) -> Source | None:
    if not given:
        return sources.get(FIRST) or sources.get(EACH)
    if given[-1].startswith("-"):
        return sources.get(given[-1])
    if any(word.startswith("-") for word in given):  # only typer knows which options take a value
        return None
    return sources.get(EACH)
