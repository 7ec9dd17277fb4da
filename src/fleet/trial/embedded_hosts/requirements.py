"""What embedded hosts need of this machine. No check asks for the distribution's name."""

import platform
import re
import subprocess
import sys
from importlib.machinery import PathFinder
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from fleet.trial.embedded_hosts import machine

PROBE_SECONDS_MAX: Final = 30
BINDING_FOLDER: Final = "usr/lib/python3/dist-packages"  # where a worker looks for libvirt's Python module
PYTHON_MINOR_MIN: Final = 11

# Kernel settings for user namespaces: name, blocking value, allowing value.
SETTINGS: Final = (
    ("kernel.unprivileged_userns_clone", "0", "1"),
    ("kernel.apparmor_restrict_unprivileged_userns", "1", "0"),
    ("user.max_user_namespaces", "0", "10000"),
)


class CannotRunHosts(Exception):
    """This machine cannot run embedded hosts; the message has the reason and, if there is one, the remedy."""


def check_machine() -> None:
    """Raise `CannotRunHosts` if the processor or the kernel rules embedded hosts out."""
    if platform.machine() != "x86_64":
        raise CannotRunHosts(f"this machine is {platform.machine()}; use one with x86-64, which may be virtual")
    probe = [sys.executable, "-I", "-S", machine.__file__]
    done = subprocess.run(probe, capture_output=True, text=True, timeout=PROBE_SECONDS_MAX, check=False)
    if done.returncode == 0:
        return
    reason = (done.stderr.strip().splitlines() or ["no reason given"])[-1]
    changes = [f"{name}={good}" for name, bad, good in SETTINGS if setting(name) == bad]
    if changes:
        remedy = f"allow them for all users, until the next boot: sudo sysctl -w {' '.join(changes)}"
    else:
        remedy = "the hosts need Linux 5.11 or newer, and a container must be privileged"
    raise CannotRunHosts(f"this machine refuses user namespaces ({reason}); {remedy}")


def setting(name: str) -> str | None:
    try:
        return Path("/proc/sys", *name.split(".")).read_text().strip()
    except OSError:
        return None


def check_binding(root: Path) -> None:
    """Raise `CannotRunHosts` unless this Python has libvirt's module, or can load the one among the hosts' files."""
    folder = root / BINDING_FOLDER
    if find_spec("libvirtmod") or PathFinder.find_spec("libvirtmod", [str(folder)]):
        return
    problem = f"the distribution's libvirt module is not built for Python 3.{sys.version_info[1]}"
    remedy = f"run {sys.executable} -m pip install libvirt-python, which needs a compiler and libvirt's headers"
    files = " ".join(path.name for path in folder.glob("libvirtmod.*"))
    minor = max(map(int, re.findall(r"cpython-3(\d+)", files)), default=0)
    if minor >= PYTHON_MINOR_MIN:
        python = f"/usr/bin/python3.{minor}"
        remedy = f"make the virtual environment with {python} (for ./dev: rm -r .venv; {python} dev demo), or {remedy}"
    raise CannotRunHosts(f"{problem}; {remedy}")
