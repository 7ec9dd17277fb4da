"""Programs from PyPI that tests run as a user would. Their dependencies conflict with ours, so each has its own venv.

`requirements/NAME.txt` has the pins. `./dev test --system` installs all programs; otherwise the first use does.
"""

import fcntl
import hashlib
import subprocess
import sys
import venv
from pathlib import Path

from tests.provision import ROOT, UNPACKED, Missing, cannot_run
from tests.user_shell import download_environment

REQUIREMENTS = ROOT / "requirements"
ENVIRONMENTS = UNPACKED / "tools"
OWN_PINS = frozenset({"run", "dev"})
INSTALL_SECONDS_MAX = 240


def bin_folder(name: str) -> Path:
    """Return the folder with the program's commands and its `python`. Without it, fail in CI and skip elsewhere."""
    found = install(name)
    if isinstance(found, Missing):
        cannot_run(str(found))
    return found


def provide_all() -> None:
    for pins in sorted(REQUIREMENTS.glob("*.txt")):
        if pins.stem not in OWN_PINS:
            found = install(pins.stem)
            result = f"MISSING. {found.why}" if isinstance(found, Missing) else found
            print(f"  {pins.stem:<16} {result}", flush=True)


def install(name: str) -> Path | Missing:
    """Build the environment, unless it was completed from the same pins."""
    pins = REQUIREMENTS / f"{name}.txt"
    folder = ENVIRONMENTS / name
    stamp = folder / "installed"
    # The scripts of a venv name its folder, so it cannot be built elsewhere and then renamed.
    wanted = hashlib.sha256(f"{folder} {sys.version} {pins.read_text()}".encode()).hexdigest()
    ENVIRONMENTS.mkdir(parents=True, exist_ok=True)
    with (ENVIRONMENTS / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.read_text() != wanted:
            venv.create(folder, clear=True, symlinks=True)
            problem = _pip_install(folder, pins)
            if problem is not None:
                return Missing(what=name, why=problem, remedy="pip needs a network, or a mirror in PIP_INDEX_URL")
            stamp.write_text(wanted)
    return folder / "bin"


def _pip_install(folder: Path, pins: Path) -> str | None:
    """Return what went wrong, if anything."""
    pip = (sys.executable, "-m", "pip", "--python", folder / "bin/python", "--disable-pip-version-check", "--no-input")
    command = (*pip, "install", "--quiet", "--no-compile", "--require-hashes", "--requirement", pins)
    try:
        done = subprocess.run(
            command,
            capture_output=True,
            text=True,
            timeout=INSTALL_SECONDS_MAX,
            env=download_environment(),
            check=False,
        )
    except subprocess.TimeoutExpired:
        return f"pip did not end within {INSTALL_SECONDS_MAX} s"
    if done.returncode == 0:
        return None
    last_lines = done.stderr.strip().splitlines()[-3:]
    return f"pip ended with {done.returncode}: {' / '.join(last_lines)}"
