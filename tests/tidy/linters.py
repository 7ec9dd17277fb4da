"""`python -m tests.tidy.linters eslint|shellcheck` gets a linter and runs it, for `./dev check`.

| exit code | meaning                                                      |
|-----------|--------------------------------------------------------------|
| 0         | no findings                                                  |
| 77        | the linter cannot be had; the output has the remedy          |
| any other | findings, a broken linter, or a linter that is missing in CI |
"""

import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests import provision
from tests.provision import SHELLCHECK, Missing, Program
from tests.support.programs import eslint
from tests.tidy import scripts
from tests.tidy.tree import ROOT

SKIPPED = 77  # `dev` knows this code too
LINT_SECONDS_MAX = 300


@dataclass(frozen=True, kw_only=True)
class Linter:
    get: Callable[[], Program | Missing]
    options: tuple[str, ...]
    reads: Callable[[Path], bool]


def get_shellcheck() -> Program | Missing:
    if isinstance(provision.find(SHELLCHECK), Missing):
        provision.provide((SHELLCHECK,))
    return provision.find(SHELLCHECK)


LINTERS = {
    "eslint": Linter(
        get=eslint.install,
        options=("--config", str(eslint.INSTALLED_CONFIG), "--max-warnings", "0"),
        reads=scripts.is_javascript,
    ),
    "shellcheck": Linter(get=get_shellcheck, options=("--norc", "--format", "gcc"), reads=scripts.is_shell),
}


def lint(linter: Linter, folder: Path, paths: Sequence[Path]) -> int:
    """Print the findings in `paths`, which are relative to `folder`. Return the exit code."""
    program = linter.get()
    if isinstance(program, Missing):
        print(program)
        return 1 if provision.is_ci() else SKIPPED
    if not paths:  # ESLint would then check the whole folder, and ShellCheck would fail
        return 0
    command = [program.path, *linter.options, "--", *paths]
    return subprocess.run(
        command, cwd=folder, env=program.environment(), timeout=LINT_SECONDS_MAX, check=False
    ).returncode


if __name__ == "__main__":
    chosen = LINTERS[sys.argv[1]]
    sys.exit(lint(chosen, ROOT, scripts.to_lint(chosen.reads)))
