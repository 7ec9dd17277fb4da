"""A decision depends on its arguments alone: the core reads no clock, no random source, no environment and no file."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import fleet.model
import fleet.placement

CORE = [Path(package.__path__[0]) for package in (fleet.model, fleet.placement)]
IMPURE = {
    *("asyncio", "contextvars", "getpass", "locale", "logging", "multiprocessing", "os", "platform", "random"),
    *("secrets", "select", "shutil", "signal", "socket", "subprocess", "tempfile", "threading", "time"),
}
CALLS = {
    "argv",
    "environ",
    "getnode",
    "uuid1",
    "uuid4",
    "now",
    "today",
    "utcnow",
    "fromtimestamp",
    "default_rng",
    "getenv",
}
NAMES = {"open", "input", "print", "hash"}


def impure_uses(text: str) -> Iterator[tuple[int, str]]:
    """Find the line and name of each impure use. `hash` counts because it differs between processes."""
    tree = ast.parse(text)
    methods = {inner for node in ast.walk(tree) if isinstance(node, ast.FunctionDef) and node.name == "__hash__"
               for inner in ast.walk(node)}  # fmt: skip
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from ((node.lineno, one.name) for one in node.names if one.name.partition(".")[0] in IMPURE)
        elif isinstance(node, ast.ImportFrom) and (node.module or "").partition(".")[0] in IMPURE:
            yield node.lineno, str(node.module)
        elif isinstance(node, ast.Attribute) and (node.attr in CALLS or node.attr == "random"):
            yield node.lineno, node.attr
        elif isinstance(node, ast.Call) and node not in methods and isinstance(node.func, ast.Name):
            yield from ((node.lineno, name) for name in NAMES & {node.func.id})


def test_placement_core_is_pure() -> None:
    modules = [path for folder in CORE for path in sorted(folder.rglob("*.py"))]

    found = [f"{path.name}:{line}: {name}" for path in modules for line, name in impure_uses(path.read_text())]

    assert len(modules) > 40
    assert found == []


def test_check_detects_clock_random_and_file_access() -> None:
    text = "import time\nfrom os import path\ndatetime.now()\nnp.random.rand()\nopen('x')\nhash('x')"

    assert [name for _, name in sorted(impure_uses(text))] == ["time", "os", "now", "random", "open", "hash"]
