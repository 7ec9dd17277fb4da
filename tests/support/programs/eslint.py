"""ESLint, from the lock file in `tools/eslint`."""

from tests.provision import UNPACKED, Missing, Program
from tests.support.programs import npm_tools

INSTALLED_CONFIG = UNPACKED / "eslint/eslint.config.mjs"


def install() -> Program | Missing:
    folder = npm_tools.install("eslint", "ESLint")
    return folder if isinstance(folder, Missing) else Program(path=folder / "node_modules/.bin/eslint", source="npm")
