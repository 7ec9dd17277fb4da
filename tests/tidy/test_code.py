"""Size limits and module names."""

import ast
from collections.abc import Iterator
from pathlib import Path

from tests.tidy.tree import files, python_files, refuse, text_of

LINE_CHARACTERS_MAX = 120
FUNCTION_LINES_MAX = 60
MODULE_LINES_MAX = 600
# Modules with these names collect unrelated code.
GENERIC_NAMES = {"common", "data", "helper", "helpers", "info", "manager", "managers", "misc", "util", "utils"}
# Non-generated files; ruff checks the Python ones.
LINED_SUFFIXES = {
    ".toml",
    ".yml",
    ".yaml",
    ".cfg",
    ".ini",
    ".sh",
    ".service",
    ".target",
    ".timer",
    ".css",
    ".js",
}


def test_line_length_is_limited() -> None:
    refuse(
        f"{path}:{number}: {len(line)} characters"
        for path in files()
        if path.suffix in LINED_SUFFIXES
        for number, line in enumerate(text_of(path).splitlines(), start=1)
        if len(line) > LINE_CHARACTERS_MAX
    )


def test_function_length_is_limited() -> None:
    refuse(
        f"{path}:{function.lineno}: {function.name} has {lines} lines, at most {FUNCTION_LINES_MAX} may be"
        for path in python_files()
        for function in functions_of(path)
        # Exclude the signature, which holds a command's help text.
        if (lines := (function.end_lineno or 0) - function.body[0].lineno + 1) > FUNCTION_LINES_MAX
    )


def functions_of(path: Path) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    for node in ast.walk(ast.parse(text_of(path), filename=str(path))):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node


def test_module_length_is_limited() -> None:
    refuse(
        f"{path}: {lines} lines, at most {MODULE_LINES_MAX} may be"
        for path in python_files()
        if (lines := len(text_of(path).splitlines())) > MODULE_LINES_MAX
    )


def test_modules_have_no_generic_names() -> None:
    refuse(
        f"{path}: {', '.join(generic)} is a drawer; name it for what it holds"
        for path in python_files()
        if (generic := {part.lower() for part in path.with_suffix("").parts} & GENERIC_NAMES)
    )
