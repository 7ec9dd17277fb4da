"""Finds the JavaScript files and the shell scripts that the linters check."""

import re
from collections.abc import Callable
from pathlib import Path

from tests.tidy.tree import files, text_of

UNLINTED = Path("tests/tidy/unlinted.txt")
SHELL_SHEBANG = re.compile(r"#!.*[/ ](sh|bash|dash|ksh)(\s|$)")


def is_javascript(path: Path) -> bool:
    return path.suffix in {".js", ".mjs", ".cjs"}


def is_shell(path: Path) -> bool:
    if path.suffix == ".j2":  # ShellCheck cannot parse a Jinja template
        return False
    return path.suffix in {".sh", ".bash"} or SHELL_SHEBANG.match(text_of(path)) is not None


def unlinted() -> list[Path]:
    lines = text_of(UNLINTED).splitlines()
    return [Path(line) for line in lines if line and not line.startswith("#")]


def to_lint(is_of_language: Callable[[Path], bool]) -> list[Path]:
    left_out = set(unlinted())
    return [path for path in files() if path not in left_out and is_of_language(path)]
