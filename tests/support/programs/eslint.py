"""Installs ESLint from the lock file in `tools/eslint` into `.servers/eslint`."""

import fcntl
import hashlib
import shutil
import subprocess

from tests.provision import ROOT, UNPACKED, Missing, Program
from tests.user_shell import download_environment

SOURCE = ROOT / "tools/eslint"
FOLDER = UNPACKED / "eslint"
INSTALLED_CONFIG = FOLDER / "eslint.config.mjs"
PINS = ("package.json", "package-lock.json")
INSTALL_SECONDS_MAX = 240
NODE = "Node.js 20.19 or newer"
ERROR_LINES_KEPT = 5


def install() -> Program | Missing:
    """Install the packages, unless that was completed from the same pins."""
    for command in ("node", "npm"):
        if not shutil.which(command):
            remedy = f"install {NODE}, with npm; on Debian 13: apt-get install npm"
            return Missing(what="ESLint", why=f"no {command} on PATH", remedy=remedy)
    stamp = FOLDER / "installed"
    wanted = hashlib.sha256(b"".join((SOURCE / name).read_bytes() for name in PINS)).hexdigest()
    FOLDER.mkdir(parents=True, exist_ok=True)
    with (UNPACKED / "eslint.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.read_text() != wanted:
            stamp.unlink(missing_ok=True)
            problem = _npm_install()
            if problem is not None:
                remedy = f"npm needs {NODE}, and a network or a mirror in NPM_CONFIG_REGISTRY"
                return Missing(what="ESLint", why=problem, remedy=remedy)
            stamp.write_text(wanted)
        # Replaced in one step, because another check may be reading it.
        new_config = INSTALLED_CONFIG.with_suffix(".new")
        shutil.copyfile(SOURCE / INSTALLED_CONFIG.name, new_config)
        new_config.replace(INSTALLED_CONFIG)
    return Program(path=FOLDER / "node_modules/.bin/eslint", source="npm")


def _npm_install() -> str | None:
    """Return what went wrong, if anything."""
    for name in PINS:
        shutil.copyfile(SOURCE / name, FOLDER / name)
    options = ("--include=dev", "--engine-strict", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error")
    try:
        done = subprocess.run(
            ("npm", "ci", *options),
            cwd=FOLDER,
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
