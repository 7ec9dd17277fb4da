"""Line length, module names and packed assignments."""

import ast

import pytest

from tests.tidy.tree import files, python_files, refuse, text_of

LINE_CHARACTERS_MAX = 120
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


def test_modules_have_no_generic_names() -> None:
    refuse(
        f"{path}: {', '.join(generic)} is a drawer; name it for what it holds"
        for path in python_files()
        if (generic := {part.lower() for part in path.with_suffix("").parts} & GENERIC_NAMES)
    )


def is_packed(node: ast.AST) -> bool:
    """Whether this is an assignment such as `a, b = x, y`. A swap is one step, so it does not count."""
    match node:
        case ast.Assign(targets=[ast.Tuple(elts=targets)], value=ast.Tuple(elts=values)):
            return sorted(map(ast.unparse, targets)) != sorted(map(ast.unparse, values))
    return False


@pytest.mark.parametrize(
    ("statement", "expected"),
    [("a, self.b = 1, f()", True), ("a, b = b, a + b", True), ("x[0], x[1] = x[1], x[0]", False), ("a, b = c", False)],
)
def test_packed_assignment_is_recognised(statement: str, expected: bool) -> None:
    assert is_packed(ast.parse(statement).body[0]) is expected


@pytest.mark.parametrize("folder", ["src", "daemons"])
def test_assignments_are_not_packed(folder: str) -> None:
    paths = [path for path in python_files() if path.is_relative_to(folder)]

    assert paths, f"{folder} has no Python files"
    refuse(
        f"{path}:{node.lineno}: write one assignment on each line"
        for path in paths
        for node in ast.walk(ast.parse(text_of(path)))
        if is_packed(node)
    )
