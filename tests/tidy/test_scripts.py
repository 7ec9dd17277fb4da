"""The linters are given every new script. These tests run no linter, so they need no Node.js."""

from pathlib import Path

import pytest

from tests.tidy.scripts import UNLINTED, is_javascript, is_shell, to_lint, unlinted
from tests.tidy.tree import files, refuse


def test_each_unlinted_script_still_exists() -> None:
    scripts = {path for path in files() if is_javascript(path) or is_shell(path)}

    refuse(f"{UNLINTED}: correct or remove {path}, which is no script" for path in unlinted() if path not in scripts)


def test_scripts_are_linted_unless_they_are_listed() -> None:
    linted = to_lint(is_javascript)

    assert Path("tools/eslint/eslint.config.mjs") in linted
    assert set(linted).isdisjoint(unlinted())


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("a.sh", "set -eu\n", True),
        ("a", "#!/bin/sh\n", True),
        ("a", "#!/bin/bash -e\n", True),
        ("a", "#!/usr/bin/env bash\n", True),
        ("a", "#!/usr/bin/env python3\n# not bash\n", False),
        ("a", "#!/usr/bin/fish\n", False),
        ("a.md", "Begin with\n#!/bin/sh\n", False),
        ("a.sh.j2", "#!/bin/sh\n", False),
    ],
)
def test_shell_script_is_known_by_suffix_or_shebang(tmp_path: Path, name: str, text: str, expected: bool) -> None:
    (tmp_path / name).write_text(text)

    assert is_shell(tmp_path / name) is expected
