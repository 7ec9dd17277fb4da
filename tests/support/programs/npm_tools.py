"""Installs a program from the lock file in `tools/NAME` into `.servers/NAME`."""

import fcntl
import hashlib
import shutil
import subprocess
from pathlib import Path

from tests.provision import ROOT, UNPACKED, Missing
from tests.user_shell import download_environment

PINS = ("package.json", "package-lock.json")
INSTALL_SECONDS_MAX = 240
NODE = "Node.js 20.19 or newer"
ERROR_LINES_KEPT = 5


def install(name: str, what: str) -> Path | Missing:
    """Install the packages, unless that was completed from the same pins. Return their folder.

    It also gets the tool's own modules, because Node.js resolves their imports from their folder.
    """
    for command in ("node", "npm"):
        if not shutil.which(command):
            remedy = f"install {NODE}, with npm; on Debian 13: apt-get install npm"
            return Missing(what=what, why=f"no {command} on PATH", remedy=remedy)
    source = ROOT / "tools" / name
    folder = UNPACKED / name
    stamp = folder / "installed"
    wanted = hashlib.sha256(b"".join((source / pins).read_bytes() for pins in PINS)).hexdigest()
    folder.mkdir(parents=True, exist_ok=True)
    with (UNPACKED / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.read_text() != wanted:
            stamp.unlink(missing_ok=True)
            problem = _npm_install(source, folder)
            if problem is not None:
                remedy = f"npm needs {NODE}, and a network or a mirror in NPM_CONFIG_REGISTRY"
                return Missing(what=what, why=problem, remedy=remedy)
            stamp.write_text(wanted)
        for module in source.glob("*.mjs"):
            # Replaced in one step, because another process may be reading it.
            draft = shutil.copyfile(module, folder / f"{module.name}.new")
            draft.replace(folder / module.name)
    return folder


def provide(name: str) -> None:
    found = install(name, name)
    result = f"MISSING. {found.why}" if isinstance(found, Missing) else found
    print(f"  {name:<16} {result}", flush=True)


def _npm_install(source: Path, folder: Path) -> str | None:
    """Return what went wrong, if anything."""
    for name in PINS:
        shutil.copyfile(source / name, folder / name)
    options = ("--include=dev", "--engine-strict", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error")
    try:
        done = subprocess.run(
            ("npm", "ci", *options),
            cwd=folder,
            capture_output=True,
            text=True,
            timeout=INSTALL_SECONDS_MAX,
            env=download_environment(),
            check=False,
        )
    except subprocess.TimeoutExpired:
        return f"npm did not end within {INSTALL_SECONDS_MAX} s"
    if done.returncode == 0:
        return None
    first_lines = done.stderr.strip().splitlines()[:ERROR_LINES_KEPT]
    return f"npm ended with {done.returncode}: {' / '.join(first_lines)}"
