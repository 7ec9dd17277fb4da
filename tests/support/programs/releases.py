"""Earlier releases, each built as a wheel from the git history and installed beside today's dependencies."""

import shutil
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from tests.deploy.images import PIP, cached, run
from tests.deploy.roots import REPOSITORY


@dataclass(frozen=True)
class Release:
    name: str
    folder: Path | None = None  # of the installed wheel; None: this checkout

    def python(self, *arguments: str | Path) -> tuple[str, ...]:
        """Return a command whose `fleet` and `daemons` are this release's."""
        path = () if self.folder is None else ("env", f"PYTHONPATH={self.folder}")
        return (*path, sys.executable, "-P", *map(str, arguments))

    def daemon(self, name: str) -> tuple[str, ...]:
        return self.python("-m", f"daemons.{name}")

    def cli(self, *arguments: str) -> tuple[str, ...]:
        """Start it where its script `fleet` does."""
        has_entry = self.folder is None or (self.folder / "fleet/cli/entry.py").exists()  # 0.4.0 has none
        module = "entry" if has_entry else "app"
        return self.python("-c", f"from fleet.cli.{module} import main; raise SystemExit(main())", *arguments)


TODAY = Release("fleet")


def installed(commit: str) -> Path | None:
    """Return the folder in which the commit's wheel is installed and cached. None: git lacks the commit."""
    git = ("git", "-C", REPOSITORY)
    if not (shutil.which("git") and run(*git, "rev-parse", "--quiet", "--verify", commit, check=False)):
        return None

    def install(target: Path) -> None:
        with tempfile.TemporaryDirectory() as folder:
            run(*git, "archive", "--prefix=fleet/", "--output", f"{folder}/fleet.tar", commit)
            run(*PIP, "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", folder, f"{folder}/fleet.tar")
            # pip compiles in a temporary folder, and `./dev` looks for bytecode by the final path.
            run(*PIP, "install", "--no-deps", "--no-compile", "--target", target, *Path(folder).glob("*.whl"))

    return cached("releases", f"{commit} {sys.version}", install)
